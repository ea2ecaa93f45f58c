#!/usr/bin/env bash
# Import, lists, export and expiry of many records on three local nodes. About twenty minutes, half of it
# waiting for values to expire.
#
#   benches/everyday.sh PROGRAM [RECORDS [PORT]]
. "$(dirname "$0")/clusters.sh"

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
	done | awk '{ print $1 * 1000 }' | spread "$1, ms"
}

# Both clusters serve the same load at the same time, so that the machine's changing speed cancels out.
cost_of_expiry() {
	local load=("$quorate" bench --op "$1" --rate "$2" --value-size 200 --keys 1000 --seconds 4) with without
	for _ in {1..25}; do
		with=$(cpu "$dev") without=$(cpu "$lasting")
		"${load[@]}" --endpoints "$(endpoints $((port - 100)))" >/dev/null 2>&1 &
		"${load[@]}" --ttl 1h >/dev/null 2>&1
		wait $!
		awk "BEGIN { print ($(cpu "$dev") - $with) / ($(cpu "$lasting") - $without) }"
	done | spread "CPU of a $1 with expiry, of that without"
}

memory() {
	ps -o rss= --ppid "$dev" | sort -n | awk -v what="$1" 'END { printf "%s: %d MiB\n", what, $1 / 1024 }'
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

lasting=$dev port=$((port + 100))
start
"$quorate" expiry set k/ --default 6m --admin "127.0.0.1:$((port + 1))" >/dev/null
timed "import with expiry" import "$work/in"
last_end=$((SECONDS + 360))
cost_of_expiry put 2000
cost_of_expiry get 5000

(
	port=$((port - 100))
	QUORATE_ENDPOINTS=$(endpoints "$port")
	lines gone/ $((records / 10 + 1)) >"$work/gone"
	"$quorate" import "$work/gone" 2>/dev/null
	curl -sf --no-progress-meter --parallel -X DELETE "127.0.0.1:$port/kv/gone/[0000001-$(printf %07d $((records / 10)))]" >/dev/null
	pages "first page behind $((records / 10)) deleted keys" gone/{,,,,,,}
)
kill "$lasting"

echo "before the first end: $(($(count bytes) >> 20)) MiB of records"
sleep $((last_end > SECONDS ? last_end - SECONDS : 0))
for minute in {0..20}; do
	echo "minute $minute after the last end: $(count keys) keys, $(count tombstones) tombstones," \
		"$(($(count bytes) >> 20)) MiB of records, $(du -sm "$work/$port/n1" | cut -f1) MiB with journals"
	[ "$(count bytes)" -ge $((2 << 20)) ] || break
	sleep 60
done
