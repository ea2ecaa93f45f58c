#!/bin/sh
# Builds the Debian package of a program and does with it what a user does: installs it, edits its
# configuration, upgrades, removes and purges it. As root, on Debian:
#
#   packaging/debian/test.sh BINARY
#
# All of that happens in a copy of this machine that is gone afterwards: an overlay over its files, with
# its own processes and its own network.
set -eu

. "$(dirname "$0")/common.sh"
said=/tmp/said

outside() {
	cd "$(dirname "$0")"
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	build_packages "$1" "$work/packages"
	cmp "$work/packages/first.deb" "$(./build.sh "$1" "$work/again")" || fail "built again, the package differs"
	ok "built twice, the package is the same"
	install -m 755 test.sh common.sh "$work/packages"
	timeout -s KILL 300 unshare --mount --pid --fork --kill-child --net --uts "$work/packages/test.sh" --machine "$work"
}

# A copy of this machine, as the first process of its own.
machine() {
	ip link set lo up
	hostname package-test
	root=$1/root
	copy_machine "$1"
	mount -t proc proc "$root/proc"
	mount --rbind /dev "$root/dev"
	mkdir "$root/packages"
	cp "$1"/packages/* "$root/packages"
	env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
		chroot "$root" /packages/test.sh --inside
}

unit=/lib/systemd/system/quorate.service
config=/etc/quorate/quorate.toml

# What the unit says of a setting.
set_in_unit() {
	sed -n "s/^$1=//p" $unit
}

# Becomes a command of the unit: the same command line as the same user, without any rights.
exec_of_unit() {
	# shellcheck disable=SC2046
	exec setpriv --reuid "$(set_in_unit User)" --regid "$(set_in_unit Group)" --init-groups \
		--no-new-privs --bounding-set=-all env -i $(set_in_unit "$1")
}

start() {
	(exec_of_unit ExecCondition) || fail "the unit's condition refuses the start"
	exec_of_unit ExecStart >/tmp/log 2>&1 &
	node=$!
	eventually quorate health >/dev/null 2>&1 || fail "the node does not become ready: $(cat /tmp/log)"
}

stop() {
	kill -s "$(set_in_unit KillSignal | sed 's/^SIG//')" $node
	wait $node || fail "the node ended with exit code $?"
}

# has MODE OWNER FILE…
has() {
	expected="$1 $2"
	shift 2
	for file in "$@"; do
		[ "$(stat -c '%a %U:%G' "$file")" = "$expected" ] || {
			stat "$file"
			return 1
		}
	done
}

holds_value() {
	[ "$(curl -sS http://127.0.0.1:8080/kv/greeting)" = hello ] &&
		[ "$(curl -sS http://127.0.0.1:8080/kv/redis/0/greeting)" = hello ]
}

data_is_kept() {
	has 700 quorate:quorate /var/lib/quorate && [ -s /var/lib/quorate/format ]
}

# With the examples in the configuration taken at their word, the node listens and looks for others.
examples_are_settings() {
	sed 's/^#\([a-z-]* = \)/\1/; s/10\.0\.0\./127.0.0./g' $config >/tmp/all.toml
	grep -q '^seeds = ' /tmp/all.toml
	install -m 400 /dev/null /etc/quorate/cluster-secret
	head -c 32 /dev/urandom | base64 >/etc/quorate/cluster-secret
	quorate token new shop --read --write '*' --file /etc/quorate/client-tokens
	quorate token new operator --operate --file /etc/quorate/admin-tokens
	timeout --preserve-status 2 quorate server --config /tmp/all.toml --data-dir /tmp/all --drain-delay 0
}

# For systemd, exit code 1 of the condition means: do not start, and do not try again.
stays_stopped_after_leaving() {
	touch /var/lib/quorate/left
	code=0
	(exec_of_unit ExecCondition) || code=$?
	rm /var/lib/quorate/left
	[ $code -eq 1 ]
}

doctor_objects_to() {
	! quorate doctor --config $config >/tmp/findings && grep "$1: Permission denied" /tmp/findings
}

redis_counts() {
	[ "$(redis-cli --user counter --pass "$1" incr visits 2>/dev/null)" = 1 ] && redis-cli get visits | grep -q NOAUTH
}

# Root makes a token as the configuration says, and the service uses it.
tokens() {
	file=/etc/quorate/client-tokens
	token=$(umask 077 && quorate token new reader --read '*' --file $file 2>/dev/null)
	counter=$(quorate token new counter --read --write redis/ --file $file 2>/dev/null)
	chown quorate /etc/quorate/cluster-secret
	sed -i 's/^#\(client-tokens-file\|cluster-secret-file\|redis\) /\1 /' $config
	check "the doctor accepts a new token file" quorate doctor --config $config
	start
	check "the node accepts the token" curl -sSf -u "reader:$token" http://127.0.0.1:8080/kv/greeting
	check "a Redis client counts, with a token only" redis_counts "$counter"
	stop
	chgrp root $file
	check "the doctor finds a file that only root can read" doctor_objects_to $file
	adduser --quiet quorate root
	check "the doctor knows the other groups of the service" quorate doctor --config $config
	sed -i 's/^client-tokens-file/#&/' $config
}

inside() {
	check "installs" dpkg -i /packages/first.deb
	check "the program is there" has 755 root:root /usr/bin/quorate
	check "so are the unit and the configuration" has 644 root:root $unit $config
	check "only the node may look at its data" has 700 quorate:quorate /var/lib/quorate
	check "nothing is missing or changed" test -z "$(dpkg --verify quorate)"
	check "man pages" man --where quorate quorate-server
	check "completions" bash -n /usr/share/bash-completion/completions/quorate
	check "the unit is valid" systemd-analyze verify $unit
	check "the unit is enabled" test -L /etc/systemd/system/multi-user.target.wants/quorate.service
	check "the unit gives few rights" systemd-analyze security --offline=yes --threshold=20 $unit
	follower=${unit%.service}-backup.service
	check "the backup's unit is valid" systemd-analyze verify "$follower"
	check "it gives few rights" systemd-analyze security --offline=yes --threshold=20 "$follower"
	check "it is not enabled" test ! -e /etc/systemd/system/multi-user.target.wants/quorate-backup.service
	check "the unit allows any number of starts" test "$(set_in_unit StartLimitIntervalSec)" = 0
	check "a node that has left stays stopped" stays_stopped_after_leaving
	check "all examples in the configuration are settings" examples_are_settings

	check "the doctor has no complaint" quorate doctor --config $config

	start
	ok "the node starts as the unit starts it"
	check "PUT" curl -sSf -X PUT -d hello http://127.0.0.1:8080/kv/greeting
	check "PUT of a Redis key" curl -sSf -X PUT -d hello http://127.0.0.1:8080/kv/redis/0/greeting
	check "GET" holds_value
	check "the node leads the shard" sh -c 'quorate shards -o table | grep " leader  *runs "'

	echo 'zone = "here"' >>$config
	check "upgrades while the node runs" dpkg --force-confold -i /packages/next.deb
	check "the edited configuration is kept" grep -q '^zone = "here"' $config
	check "the old version serves until it is restarted" holds_value
	stop
	ok "the node ends in good order"
	start
	check "the new version has the data" holds_value
	stop

	check "removes" dpkg -r quorate
	check "the configuration is kept" grep -q '^zone = "here"' $config
	check "the data is kept" data_is_kept
	check "installs again" dpkg -i /packages/next.deb
	start
	check "the data is there again" holds_value
	stop

	tokens

	check "purges" dpkg -P quorate
	grep -q 'kept in /var/lib/quorate' /tmp/said || fail "purging does not say where the data is"
	ok "says where the data is"
	[ ! -e $config ] || fail "the configuration is still there"
	ok "the configuration is gone"
	check "the data is kept after all" data_is_kept
}

case ${1:-} in
--machine) machine "$2" ;;
--inside) inside ;;
'')
	echo "usage: $0 BINARY" >&2
	exit 2
	;;
*) outside "$(realpath "$1")" ;;
esac
