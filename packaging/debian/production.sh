#!/bin/bash
# Types docs/production.md, and checks the result of each section. As root, on Debian:
#
#   packaging/debian/production.sh BINARY
#
# The machines are containers with systemd, on overlays over this machine's files and on a network
# of their own. Only `ssh` and `scp` are played by this script.
set -euo pipefail
[ $# -ge 1 ] || { echo "usage: $0 BINARY" >&2 && exit 2; }
binary=$(realpath "$1")
cd "$(dirname "$0")"
. ./common.sh
page=$(realpath ../../docs/production.md)

if [ $# -eq 1 ]; then
	work=$(mktemp -d)
	# Each systemd needs a control group of its own, in every hierarchy that tracks processes.
	groups=$(awk -v name="${work##*/}" '$3 == "cgroup2" || $4 ~ /name=systemd/ { print $2 "/" name }' /proc/mounts)
	trap 'rm -rf "$work"; find $groups -depth -type d -delete' EXIT
	mkdir $groups
	build_packages "$binary" "$work"
	timeout -s KILL 600 unshare --mount --pid --fork --kill-child --mount-proc --net ./production.sh "$binary" "$work" "$groups"
	exit
fi
work=$2 groups=$3 said=$2/said
declare -A containers

# boot NUMBER: starts a machine, with no service but the journal and what is installed later.
boot() {
	local address=10.0.0.$1 root=$work/$1/root
	copy_machine "$work/$1"
	rm -rf "$root"/{etc,lib}/systemd/system/*.wants "$root"/usr/sbin/policy-rc.d "$root"/etc/apt/sources.list*
	echo "node$1" >"$root/etc/hostname"
	ip netns add "$address"
	ip link add "to$1" master lan up type veth peer eth0 netns "$address"
	ip -n "$address" -batch - <<<"address add $address/24 dev eth0"$'\nlink set eth0 up\nlink set lo up'
	(
		for group in $groups; do mkdir "$group/$1" && echo $BASHPID >"$group/$1/cgroup.procs"; done
		exec systemd-nspawn --quiet --boot --directory "$root" --machine "node$1" --register no --keep-unit \
			--link-journal no --console passive --network-namespace-path "/run/netns/$address"
	) &
	containers[$address]=$!
	check "machine $1 boots" eventually ssh "$address" systemctl start systemd-journald
}

ssh() {
	local init
	init=$(pgrep -xP "${containers[${1#root@}]}" systemd) || return
	(umask 022 && env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin nsenter --all --target "$init" sh -c "${*:2}")
}

scp() {
	local file target=${!#}
	if [ "$1" = -r ]; then
		ssh "${2%:*}" tar -cC "$(dirname "${2#*:}")" "${2##*/}" | tar -xC "$target"
	else
		for file in "${@:1:$#-1}"; do
			ssh "${target%:*}" install -m "$(stat -c %a "$file")" /dev/stdin "${target#*:}${file##*/}" <"$file"
		done
	fi
}

# While an import follows, a program changes Redis, and then the operator ends the import.
quorate() {
	[ "${!#}" = --follow ] || { "$binary" "$@" && return || return; }
	"$binary" "$@" >import.log 2>&1 &
	eventually grep -q 'all keys are compared' import.log
	redis-cli -h 10.0.0.9 incr visits
	kill -INT $!
	wait $!
	grep 'it is safe to switch' import.log
}

# block HEADING LANGUAGE: the code in a section of the page.
block() {
	sed -n "/^## $1\$/,/^## /p" "$page" | sed -n "/^\`\`\`$2\$/,/^\`\`\`\$/p" | grep -v '^```'
}

# Not with `check`, since a shell ignores failed commands within a condition.
follow() {
	block "$1" sh >"$work/section"
	. "$work/section" </dev/null >"$work/typed.log" 2>&1
	ok "typed: $1"
}

show_logs() {
	tail -n 20 "$work/typed.log" ./*.log
	for node in "${!containers[@]}"; do ssh "$node" journalctl -u quorate -n 20; done
}

visit() {
	block 'Connect with failover' python | /usr/bin/python3
}

# redis NODE COMMAND…
redis() {
	REDISCLI_AUTH=$(cat shop.token) redis-cli -e --tls --cacert ca.pem -h "$@"
}

prints() {
	[ "$("${@:2}" | tee /dev/stderr)" = "$1" ]
}

prometheus_has() {
	curl -sS --noproxy '*' "http://127.0.0.1:9090/api/v1/$1" | grep -F "$2"
}

all_are_healthy() {
	for node in $nodes; do ssh "$node" quorate health || return; done
}

# advised START: the first command with this start in the comments of the installed configuration.
advised() {
	ssh 10.0.0.1 cat /etc/quorate/quorate.toml | grep -om1 "$1[^#\`]*" | sed 's/ *$//'
}

# followed KEY: whether the service's backup has the key.
followed() {
	ssh 10.0.0.1 quorate export --backup /var/lib/quorate-backup --at now "$1" | grep -F "$1"
}

# restore_machine NODE: starts a stopped node with its directory in restored/.
restore_machine() {
	tar -cC "restored/node${1##*.}" . |
		ssh "$1" 'cd /var/lib/quorate && find . -mindepth 1 -delete && tar -x && chown -R quorate: . && systemctl start quorate'
}

unit_property() {
	ssh 10.0.0.1 systemctl show --value --property "$1" quorate
}

mount -t tmpfs tmpfs /run
ip -batch - <<<$'link set lo up\nlink add lan up type bridge\naddress add 10.0.0.9/24 dev lan'
mkdir "$work/operator" && cd "$work/operator"
exec 3>&2
trap '[ $? = 0 ] || show_logs >&3 2>&3 || true' EXIT
for number in 1 2 3 4; do boot $number; done

cp "$work/first.deb" quorate.deb
follow Install
follow 'Create tokens and certificates'
follow 'Form the cluster'
check "quorate health finds the node of each machine" eventually all_are_healthy
check "the doctor has no complaint" ssh 10.0.0.1 quorate doctor --config /etc/quorate/quorate.toml
ssh 10.0.0.1 journalctl -u quorate >>"$said"
! grep chmod "$said" || fail "the doctor or the log advises another mode"
ssh 10.0.0.1 "printf '[Service]\\nTimeoutStopSec=120\\n' >/root/override"
check "the advised editor opens" ssh 10.0.0.1 "SYSTEMD_EDITOR='cp /root/override' script -qec '$(advised 'systemctl edit')' /dev/null" </dev/null
check "it changes the unit" prints 2min unit_property TimeoutStopUSec
before=$(unit_property MainPID)
check "the advised doctor and restart succeed" ssh 10.0.0.1 "$(advised 'quorate doctor') && $(advised 'systemctl restart')"
check "the node is a new process" test "$before" != "$(unit_property MainPID)"
check "it is healthy again" eventually all_are_healthy
check "the advised journal has its log" grep -F 'quorate[' <(ssh 10.0.0.1 "$(advised journalctl)")
check "a client needs its token" prints 'NOAUTH Authentication required.' redis-cli --tls --cacert ca.pem -h 10.0.0.1 get visits

redis-server --bind 10.0.0.9 --protected-mode no --save '' >redis.log &
check "the old Redis runs" eventually redis-cli -e -h 10.0.0.9 set visits 40
follow 'Move from Redis'
check "the program counts on from the last write to Redis" prints 42 visit

master=$(redis 10.0.0.1 sentinel get-master-addr-by-name mymaster | sed -n 1p)
ssh "$master" 'systemctl kill --signal KILL quorate; systemctl stop quorate'
check "it counts while its node is dead" eventually visit
ssh "$master" systemctl start quorate
check "the node comes back" eventually all_are_healthy

follow Monitor
block Monitor yaml >prometheus.yml
prometheus --config.file prometheus.yml --storage.tsdb.path metrics --web.listen-address 127.0.0.1:9090 2>prometheus.log &
check "Prometheus scrapes three nodes" eventually prometheus_has 'query?query=sum(up)' ',"3"]'
check "it has the alerts" prometheus_has rules QuorateNodeDown
check "the dashboard is there" test -s monitoring/quorate.json

follow 'Look at the cluster'
check "the usage counts the keys of Redis" grep -F redis/ <(quorate usage -o table)
redis 10.0.0.1 -r 400 get visits >/dev/null
check "the hot key has its name" grep -F redis/0/visits <(quorate top -o table)

visits=$(redis 10.0.0.2 get visits)
follow 'Back up'
check "the backup has the counter" grep -F "[$visits]" <(quorate export --backup "$backup")
scp operator-client.token root@10.0.0.1:/root/
moment=$(date -u +%FT%T.%3NZ)
check "a flush" prints OK redis 10.0.0.2 flushall
check "the undo" ssh 10.0.0.1 QUORATE_CLIENT_TOKEN_FILE=/root/operator-client.token quorate undo /var/lib/quorate-backup --at "$moment" --prefix redis/ --yes
check "the counter is back" prints "$visits" redis 10.0.0.2 get visits

check "a write that the base lacks" prints OK redis 10.0.0.2 set later 1
check "the backup has it" eventually followed redis/0/later
follow 'Try a restore'
for node in $nodes; do ssh "$node" systemctl stop quorate; done
for node in $nodes; do restore_machine "$node"; done
check "the restored nodes are healthy" eventually all_are_healthy
check "they have the write" prints 1 redis 10.0.0.2 get later

ssh 10.0.0.3 systemctl stop quorate
follow 'Replace a machine'
check "the new machine serves the counter" eventually prints "$visits" redis 10.0.0.4 get visits
check "it has taken the old one's place" grep -F 'All well: 3 of 3' <(quorate status)
check "it votes in the shard" grep -E '^node4 +(voter|leader) +runs' <(quorate shards -o table)

cp "$work/next.deb" quorate.deb
before=$(ssh 10.0.0.4 systemctl show --property MainPID quorate)
while [ ! -e upgraded ]; do visit || true; done >counts 2>visits.log &
follow Upgrade
touch upgraded && wait $!
check "the upgrade has restarted the last node" test "$before" != "$(ssh 10.0.0.4 systemctl show --property MainPID quorate)"
check "the backup still follows" eventually ssh 10.0.0.1 quorate backup /var/lib/quorate-backup --status --max-lag 10s
check "the program has counted meanwhile" test -s counts
check "no count is lost" test "$(redis 10.0.0.1 get visits)" -ge $((visits + $(wc -l <counts)))
