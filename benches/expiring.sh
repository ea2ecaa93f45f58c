#!/usr/bin/env bash
# What clients notice while many sessions expire evenly within an hour. About a quarter of an hour.
#
#   benches/expiring.sh PROGRAM [RECORDS [PORT]]
. "$(dirname "$0")/clusters.sh"

start
lines k/ "$records" >"$work/in"
lasting=$dev port=$((port + 100))
start
"$quorate" import "$work/in" --endpoints "$(endpoints $((port - 100)))" 2>/dev/null
python3 -c '
import random, sys, time
ends = [time.strftime("%FT%T.000Z", time.gmtime(time.time() + 200 + s)) for s in range(3600)]
for line in sys.stdin:
    print(line[:-2] + ",\"expires\":[\"%s\"]}" % random.choice(ends))' <"$work/in" >"$work/sessions"
"$quorate" import "$work/sessions" 2>/dev/null

# Tombstones are removed once a cluster has run for ten minutes, in a sweep every 150 s. Each measurement
# takes as long.
sleep $((SECONDS < 630 ? 630 - SECONDS : 0))
echo "before: $(count keys) keys, $(count tombstones) tombstones"
load=("$quorate" bench --rate 1000 --value-size 200 --keys 1000 --seconds 150 -o json)
"${load[@]}" --endpoints "$(endpoints $((port - 100)))" >"$work/without" 2>/dev/null &
"${load[@]}" >"$work/with" 2>/dev/null
wait $!
for run in with without; do
	python3 -c '
import json, sys
report = json.load(sys.stdin)
for of in report["latencies"]:
    print("{} expiry: {op} p50 {p50_ms} ms, p99 {p99_ms} ms, {} failed".format(sys.argv[1], report["failed"], **of))
' "$run" <"$work/$run"
done

with=$(cpu "$dev") without=$(cpu "$lasting")
sleep 150
awk "BEGIN { printf \"without clients, expiry takes %.1f %% of a core on each node\n\",
	($(cpu "$dev") - $with - $(cpu "$lasting") + $without) / 150 / 3 * 100 }"
echo "after: $(count keys) keys, $(count tombstones) tombstones"
