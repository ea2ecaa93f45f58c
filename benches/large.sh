#!/usr/bin/env bash
# One node with over four times as much data as --memory: import, bytes written, starts, and reads from a slow disk.
# About ten minutes, and 8 GB in TMPDIR. Needs wrk and a C compiler. QUORATE_MEMORY applies to the first import.
#
#   benches/large.sh PROGRAM [RECORDS [PORT]]
set -- "$1" "${2:-10000000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
command -v wrk >/dev/null || { echo "wrk is needed: apt install wrk" >&2 && exit 1; }
cc -O2 -shared -fPIC -o "$work/slow_disk.so" "$(dirname "$0")/slow_disk.c"
export QUORATE_ENDPOINTS=127.0.0.1:$port QUORATE_MEMORY=${QUORATE_MEMORY:-448MiB}

since() { awk "BEGIN { printf \"%.2f\", $EPOCHREALTIME - $1 }"; }
field() { awk -v name="$2:" '$1 == name { print $2 }' "/proc/$node/$1"; }

# Starts the node, and prints the time until it has the digests of all partitions.
serve() {
	local began=$EPOCHREALTIME
	LD_PRELOAD=$work/slow_disk.so SLOW_DISK=$work/slow "$quorate" server --data-dir "$work/data" --log-actions no \
		--client "127.0.0.1:$port" --admin "127.0.0.1:$((port + 1))" --peer "127.0.0.1:$((port + 2))" >>"$work/log" 2>&1 &
	node=$!
	until curl -sf -o /dev/null "127.0.0.1:$port/readyz" &&
		curl -sf "127.0.0.1:$((port + 1))/status" | grep -q '"partitions_without_digests":0'; do
		kill -0 "$node" || { tail "$work/log" >&2 && exit 1; }
		sleep 0.1
	done
	echo "$1: replicas can be compared after $(since "$began") s"
}

stop() {
	echo "peak memory: $(($(field status VmHWM) >> 10)) MiB of $QUORATE_MEMORY"
	kill "-$1" "$node"
	wait "$node" 2>/dev/null || true
}

# written NAME BYTES: what the node has written when it comes to rest, for each of so many bytes of values.
written() {
	local before=0
	while [ $(($(field io write_bytes) - before)) -gt $((1 << 20)) ]; do before=$(field io write_bytes) && sleep 3; done
	awk "BEGIN { printf \"$1: %.1f bytes written for each byte of a value\n\", $before / $2 }"
}

import() { "$quorate" import "$work/in" 2>"$work/said" || { cat "$work/said" >&2 && exit 1; }; }

cat >"$work/get.lua" <<'END'
local keys
function init(words) keys = tonumber(words[1]); math.randomseed(os.time()) end
function request()
  local n = math.random(keys) - 1
  return wrk.format("GET", string.format("/v1/%d-%07d", n % 10 + 1, math.floor(n / 10) + 1))
end
function done(all, latency)
  local failed = all.errors.status + all.errors.timeout + all.errors.read
  print(string.format("%.0f GETs/s, p50 %.2f ms, %d failed", all.requests / all.duration * 1e6, latency:percentile(50) / 1e3, failed))
end
END
# gets CONNECTIONS KEYS: random reads among the first keys.
gets() { wrk -t1 "-c$1" -d5 -s "$work/get.lua" "http://127.0.0.1:$port" -- "$2" | tail -n 1; }

# beside NAME KEYS: a load on so many keys, and one cached key on a connection of its own.
beside() {
	gets 32 "$2" >"$work/load" &
	echo "one cached key beside $1: $(gets 1 1)"
	wait $!
	echo "$1, 32 connections: $(cat "$work/load")"
}

serve "an empty node"
for tenth in {1..10}; do
	lines "$tenth-" $((records / 10)) >"$work/in"
	began=$EPOCHREALTIME
	import
	took=$(since "$began") first=${first:-$took}
	awk "BEGIN { printf \"import of tenth $tenth: $took s, %.2f of the first one's rate\n\", $first / $took }"
done
written "values of 200 bytes" $((records * 200))
stop TERM
QUORATE_MEMORY=448MiB
serve "after a clean stop"
echo "uncached keys in the system's cache, 32 connections: $(gets 32 "$records")"
gets 32 1000 >/dev/null
touch "$work/slow"
beside "cached keys" 1000
beside "uncached keys at 1 ms a read" "$records"
rm "$work/slow"
stop KILL
serve "after a kill"
stop KILL

rm -r "$work/data"
serve "an empty node"
for part in {1..30}; do
	head -c $((records * 15 / 2)) /dev/urandom | base64 -w 99998 |
		awk -v part="$part" '{ printf "{\"key\":\"%d/%d\",\"value\":[\"%s\"]}\n", part, NR, $0 }' >"$work/in"
	import
done
written "values of 100 KB" $((records * 300))
stop TERM
serve "after a clean stop"
