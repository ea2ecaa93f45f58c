#!/bin/sh
# Makes site-eu-RELEASE.tgz and site-us-RELEASE.tgz with that release: the data directories of two
# linked sites of three nodes. Each site was killed with writes and deletes that the other lacks.
# tests/cluster/membership/released/sites.rs has the expected contents. Needs redis-cli.
#
#   tests/golden/sites.sh 0.4.0|0.5.0|0.6.0|0.7.0
set -eu
cd "$(dirname "$0")/../.."
release=${1:?usage: $0 0.4.0|0.5.0|0.6.0|0.7.0}
. tests/golden/redis.sh
. tests/golden/strong.sh
. tests/golden/nodes.sh

# Makes the following commands act on this site.
enter() {
	here=$1
	case $here in
	eu) net=127.1.79 other=us ;;
	us) net=127.1.80 other=eu ;;
	esac
	cd "$work/$here"
}

site() {
	"$program" site "$@" --admin "$net.1:8081"
}

# Starts all nodes with these flags.
start_site() {
	for n in 1 2 3; do
		start $n --site-listen "$net.$n:8084" --site-secret-file ../site-secret "$@"
	done
	ready 1 2 3
}

# Writes while the other site and n3 are down, and then kills the site.
write_alone() {
	start_site
	end 3 KILL
	edit "$here-both"
	fill "$here-journal"
	edit "$here-journal"
	redis 1 INCRBY total 10
	redis 1 SADD members "$here"
	redis 1 SREM members "removed-by-$here"
	call PUT 1 'cart%2Fconflict?clock=latest' "{\"value\":\"$here\"}"
	curl -sf -X DELETE "$net.1:8080/v1/cart%2Fdeleted-by-$here"
	call POST 1 private-journal "{\"value\":\"$here\"}"
	until has_hints; do sleep 0.1; done
	end 1 KILL
	end 2 KILL
}

mkdir eu us
# SITE_SECRET of tests/support/sites.rs.
(umask 077 && printf the-secret-that-the-sites-of-a-test-share >site-secret)
echo "the sites are linked, and eu is a home"
enter eu
start_site --tombstone-grace 1
until site create eu --share cart/ --share redis/0/; do sleep 1; done
site add us 127.1.80.1:8084
site home redis/0/id: eu
enter us
start_site --tombstone-grace 1
until site join us 127.1.79.1:8084 --wait; do sleep 1; done
until redis 1 SET id:next 41; do sleep 1; done
if since 0.7.0; then
	echo "a prefix is strong in both sites"
	"$program" strong set redis/0/id:strong: --admin 127.1.79.1:8081 &
	"$program" strong set redis/0/id:strong: --admin 127.1.80.1:8081
	wait $!
	enter eu
	until redis 1 SET id:strong:ready 1; do sleep 1; done
	fill_strong id:strong:table >/dev/null
	edit_strong id:strong:table >/dev/null
	enter us
fi

echo "a delete is forgotten, so both sites store marks and floors"
call POST 1 cart%2Fforgotten '{"value":"first"}' >/dev/null
curl -sf -X DELETE "$net.1:8080/v1/cart%2Fforgotten?sites=2" >/dev/null
until status 1 | grep -q '"tombstones":[1-9]'; do sleep 0.1; done
until status 1 | grep -q '"tombstones":0'; do sleep 0.5; done

echo "records in the tables of both sites"
{
	call POST 1 cart%2Fconflict '{"value":"first"}'
	redis 1 SADD members $(each 'entry-&' 500) removed-by-eu removed-by-us
	for here in eu us; do
		enter $here
		fill "$here-table"
		edit "$here-table"
		fill "$here-both"
		redis 1 INCR total
		call POST 1 "cart%2Fdeleted-by-$other" '{"value":"first"}'
		call POST 1 private-table "{\"value\":\"$here\"}"
		site wait $other
	done
} >/dev/null
for here in eu us; do
	enter $here
	large 1 30
	for n in 1 2 3; do
		until written_out "n$n/records/keyspaces/1"; do sleep 0.1; done
	done
	for n in 1 2 3; do end $n TERM; done
done

echo "unsent writes and deletes in journals, and hints for n3"
for here in eu us; do
	enter $here
	write_alone >/dev/null
	pack "site-$here" n1 n2 n3
done
