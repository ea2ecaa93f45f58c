#!/usr/bin/env bash
# Import, lists, export and expiry of many records on three local nodes. About half an hour, most of it
# waiting for the grace of tombstones.
#
#   benches/everyday.sh PROGRAM [RECORDS [PORT]]
set -euo pipefail
quorate=$1 records=${2:-1000000} port=${3:-23000}
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$work"' EXIT
export QUORATE_ENDPOINTS=127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20))

# A new, empty cluster.
start() {
	[ -z "${dev:-}" ] || { kill "$dev" && wait "$dev" && rm -r "$work/data"; }
	"$quorate" dev --dir "$work/data" --base-port "$port" >/dev/null 2>&1 &
	dev=$!
	for node in 0 10 20; do
		curl -sf --retry 30 --retry-delay 1 --retry-all-errors -o /dev/null "127.0.0.1:$((port + node))/readyz"
	done
}

# So many lines with this prefix, and random values of 200 bytes.
lines() {
	head -c $(($2 * 99)) /dev/urandom | basenc --base16 -w 198 |
		awk -v prefix="$1" '{ printf "{\"key\":\"%s%07d\",\"value\":[\"%s\"]}\n", prefix, NR, $0 }'
}

timed() {
	local TIMEFORMAT="$1: %1R s"
	shift
	time "$quorate" "$@" 2>"$work/said" || { cat "$work/said" >&2 && exit 1; }
}

# The first pages of these prefixes.
pages() {
	for prefix in "${@:2}"; do
		curl -sf -o "$work/page" -w '%{time_total}\n' "127.0.0.1:$port/v1/?prefix=$prefix"
		grep -q '"key"' "$work/page"
	done | sort -n | awk -v what="$1" '{ ms[NR] = $1 * 1000 }
		END { printf "%s: %.1f ms (%.1f-%.1f)\n", what, ms[int((NR + 1) / 2)], ms[1], ms[NR] }'
}

memory() {
	ps -o rss= --ppid "$dev" | sort -n | awk -v what="$1" 'END { printf "%s: %d MiB\n", what, $1 / 1024 }'
}

count() {
	curl -sf "127.0.0.1:$((port + 1))/status" | python3 -c "import json, sys; print(json.load(sys.stdin)['$1'])"
}

start
lines k/ "$records" >"$work/in"
timed import import "$work/in"
timed export export >"$work/out"
cmp "$work/in" "$work/out" && echo "the export equals the import"
memory "largest node before the list"
"$quorate" bench --rate 500 --connections 8 --keys 100 --seconds 12 >/dev/null 2>&1 &
timed "list under 500 operations a second" keys k/ >"$work/keys"
wait $!
[ "$(wc -l <"$work/keys")" = "$records" ]
memory "largest node after the list"
pages "first page of a prefix" k/00{10..90..4}

lines gone/ $((records / 10 + 1)) >"$work/gone"
"$quorate" import "$work/gone" 2>/dev/null
curl -sf --no-progress-meter --parallel -X DELETE "127.0.0.1:$port/kv/gone/[0000001-$(printf %07d $((records / 10)))]" >/dev/null
pages "first page behind $((records / 10)) deleted keys" gone/{,,,,,,}

start
"$quorate" expiry set k/ --default 2m --admin "127.0.0.1:$((port + 1))" >/dev/null
timed "import with expiry" import "$work/in"
for minute in {-2..20}; do
	echo "minute $minute after the last end: $(count keys) keys, $(count tombstones) tombstones," \
		"$(($(count bytes) >> 20)) MiB of records, $(du -sm "$work/data/n1" | cut -f1) MiB with journals"
	[ "$(count bytes)" -ge 1048576 ] || break
	sleep 60
done
