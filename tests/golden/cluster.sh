#!/bin/sh
# Makes cluster-RELEASE.tgz with that release: the data directories of three nodes that have been
# through many changes and were killed. Nothing else listens at their addresses, so a test that
# starts them elsewhere disturbs no other node.
#
#   tests/golden/cluster.sh 0.1.0      the first release, commit 78c1cc9
#   tests/golden/cluster.sh 7710563    the second one, which also calls itself 0.1.0
#   tests/golden/cluster.sh 0.3.0
#   tests/golden/cluster.sh 0.4.0      also makes backup-RELEASE.tgz; needs redis-cli
#   tests/golden/cluster.sh 0.5.0      the same
#   tests/golden/cluster.sh 0.6.0      also makes following-RELEASE.tgz; needs jq too
#   tests/golden/cluster.sh 0.7.0      the same
# shellcheck disable=SC2046
set -eu
cd "$(dirname "$0")/../.."
release=${1:?usage: $0 0.1.0|7710563|0.3.0|0.4.0|0.5.0|0.6.0|0.7.0}
net=127.1.78
. tests/golden/redis.sh
. tests/golden/strong.sh
. tests/golden/nodes.sh

# Keys of these numbers; tests/cluster/membership/released.rs knows what is left of them.
write() {
	for i in $(seq "$1" "$2"); do
		clock=$(call POST 1 "key$i" "{\"value\":\"first$i\"}")
		if [ $((i % 10)) = 0 ]; then
			call PUT 1 "key$i" "{\"value\":\"a$i\",\"clock\":\"$clock\"}"
			call PUT 2 "key$i" "{\"value\":\"b$i\",\"clock\":\"$clock\"}"
		fi
		[ $((i % 7)) != 0 ] || curl -sf -X DELETE "127.1.78.1:8080/v1/key$i"
	done >/dev/null
}

# Crashes n1 until the release refuses the clock of the key `long`.
long_clock() {
	until [ "$(call GET 1 long '' | wc -c)" -gt 16500 ]; do
		end 1 KILL
		start 1 --durability interval
		ready 1
		call PUT 1 'long?clock=latest' '{"value":"last"}' >/dev/null
	done
	end 1 TERM
	start 1
	ready 1 2 3
}

# Writes what the second release added, under keys that begin with PREFIX.
added() {
	url=127.1.78.1:8080
	printf '\211PNG\000\377' | curl -sf -T - -H 'content-type: image/png' "$url/kv/$1-photo"
	curl -sf -X PUT -H 'content-type: text/plain' -d 'plain text' "$url/kv/$1-text"
	call POST 1 "$1-lasting?ttl=3000000000" '{"value":"lasting"}'
	curl -sf "$url/v1/$1-lasting" >"answers/$1-lasting"
	call POST 1 "$1-once" '{"value":"first"}' | tr -d '\n' >"answers/$1-once"
	curl -sf -X PUT -H 'content-type: application/json' -H "idempotency-key: $1" \
		-d "{\"value\":\"once\",\"clock\":\"$(cat "answers/$1-once")\"}" "$url/v1/$1-once"
	call PUT 1 "$1-once?clock=latest" '{"value":"later"}'
	call POST 1 "$1-brief?ttl=2" '{"value":"brief"}'
}

# Writes what 0.3.0 added, under keys that begin with PREFIX. The last value goes to a blob file.
changed() {
	call PATCH 1 "$1-counter" '{"add":7}'
	call PATCH 2 "$1-counter" '{"add":-2}'
	call PATCH 1 "$1-set" '{"insert":["milk","tea"]}'
	call PATCH 2 "$1-set" '{"remove":["tea"]}'
	call PATCH 1 "$1-map" '{"fields":{"name":{"set":"Ann"},"visits":{"add":2}}}'
	call POST 1 "$1-blob" "{\"value\":\"$(seq -s , 2000)\"}"
}

# Waits until the following backup has all writes so far, and stores a time that gives them as answers/NAME.
covered() {
	now=$(date -u +%FT%T.%3NZ)
	until "$program" backup following --status 2>/dev/null | jq -es --arg now "$now" '.[0].complete_until > $now' >/dev/null; do
		sleep 0.1
	done
	date -u +%FT%T.%3NZ >"answers/$1"
}

# Makes a following backup with a base, and with rounds that change, delete and add a key.
follow() {
	for key in changed deleted; do call POST 1 "followed%2F$key" '{"value":"first"}'; done
	"$program" backup following --follow --every 1s --admin 127.1.78.1:8081 &
	echo $! >nfollower.pid
	covered base
	for key in changed new; do call PUT 1 "followed%2F$key?clock=latest" '{"value":"second"}'; done
	curl -sf -X DELETE 127.1.78.1:8080/v1/followed%2Fdeleted
	covered round
	end follower TERM
}

is_first() {
	[ "$release" = 0.1.0 ]
}

mkdir answers
for n in 1 2 3; do start $n --tombstone-grace 1; done
ready 1 2 3
echo "a node comes and goes; one loses its disk, another gets an old copy of its own"
start 4
ready 4
write 1000 1050
"$program" cluster leave n4 --admin 127.1.78.1:8081 >/dev/null
"$program" cluster commit --wait --admin 127.1.78.1:8081
wait "$(cat n4.pid)"
rm n4.pid
end 2 KILL
rm -r n2
start 2 --tombstone-grace 1
ready 2
end 3 TERM
cp -r n3 copy
start 3 --tombstone-grace 1
ready 3
end 3 KILL
rm -r n3
mv copy n3
start 3 --tombstone-grace 1
ready 1 2 3
echo "deletes are forgotten"
for i in $(seq 1000 1050); do
	curl -s -X DELETE "127.1.78.1:8080/v1/key$i" >/dev/null
done
until status 1 | grep -q '"tombstones":0' && status 2 | grep -q '"tombstones":0'; do sleep 0.1; done

echo "records and deletes in tables, then in journals alone, and hints for n3"
for n in 1 2 3; do
	end $n TERM
	start $n
	ready 1 2 3
done
write 0 59
if ! is_first; then
	if [ "$release" = 7710563 ]; then long_clock; else changed table >/dev/null; fi
	if since 0.6.0; then
		"$program" cache set cached/ --size 1GiB --only-expiring --admin 127.1.78.1:8081
		follow >/dev/null
	fi
	"$program" expiry set session/ --default 36000d --admin 127.1.78.1:8081
	added table >/dev/null
	if since 0.4.0; then
		fill table
		edit table
		fill both
	fi >/dev/null
	if since 0.7.0; then
		"$program" strong set redis/0/strong: --admin 127.1.78.1:8081
		fill_strong strong:table
		edit_strong strong:table
		fill_strong strong:both
		push_large strong:huge 1 140
		redis 1 PFADD visitors $(each 'visitor-&' 1000)
	fi >/dev/null
	large 41 80
fi
large 1 20
for n in 1 2 3; do
	until written_out "n$n/records/keyspaces/1"; do sleep 0.1; done
done
for n in 1 2 3; do
	end $n TERM
	start $n
	ready 1 2 3
done
end 3 KILL
large 21 40
until written_out n1/records/keyspaces/2 || written_out n2/records/keyspaces/2; do sleep 0.1; done
write 60 119
curl -sf 127.1.78.1:8080/v1/key1 | sed 's/.*"clock":"\([^"]*\)".*/\1/' | tr -d '\n' >clock
until has_hints; do sleep 0.1; done
is_first || added journal >/dev/null
! since 0.3.0 || changed journal >/dev/null
if since 0.7.0; then
	edit_strong strong:both
	fill_strong strong:journal
	edit_strong strong:journal
	push_large strong:huge 141 150
	redis 2 LPOP strong:huge 5
	redis 2 PFADD visitors $(each 'visitor-&' 501 2000)
fi >/dev/null
if since 0.4.0; then
	edit both
	fill journal
	edit journal
	# n3 is down, so the backup has hints too.
	"$program" backup backup --without n3 --admin 127.1.78.1:8081
fi >/dev/null
end 1 KILL
end 2 KILL
pack cluster n1 n2 n3 clock answers
! since 0.4.0 || pack backup backup clock answers
! since 0.6.0 || pack following following answers
