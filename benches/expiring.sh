#!/usr/bin/env bash
# What clients notice while many sessions expire evenly within an hour. About a quarter of an hour.
#
#   benches/expiring.sh PROGRAM [RECORDS [PORT]]
. "$(dirname "$0")/clusters.sh"

# Both clusters serve the same load at the same time. Latencies of the second, divided by those of the first.
compare() {
	local load=("$quorate" bench --rate 1000 --value-size 200 --keys 1000 --seconds 150 -o json)
	"${load[@]}" --endpoints "$(endpoints $((port - 100)))" >"$work/without" 2>/dev/null &
	"${load[@]}" >"$work/with" 2>/dev/null
	wait $!
	python3 - "$1" "$work/with" "$work/without" <<-'END'
		import json, statistics, sys
		a, b = (json.load(open(path)) for path in sys.argv[2:])
		print(f"{sys.argv[1]}: {a['failed']} failed")
		for x, y in zip(a["latencies"], b["latencies"]):
		    print(" ", x["op"], *(f"{p} {x[p]} / {y[p]}" for p in ("p50_ms", "p99_ms")))
		seconds = [x["p99_ms"] / y["p99_ms"] for x, y in zip(a["timeline"], b["timeline"])]
		print("  p99 of a second: {1:.2f} (quartiles {0:.2f}, {2:.2f})".format(*statistics.quantiles(seconds)))
	END
}

start
lines k/ "$records" >"$work/in"
lasting=$dev port=$((port + 100))
start
"$quorate" import "$work/in" --endpoints "$(endpoints $((port - 100)))" 2>/dev/null
python3 -c '
import random, sys, time
ends = [time.strftime("%FT%T.000Z", time.gmtime(time.time() + 360 + s)) for s in range(3600)]
for line in sys.stdin:
    print(line[:-2] + ",\"expires\":[\"%s\"]}" % random.choice(ends))' <"$work/in" >"$work/sessions"
"$quorate" import "$work/sessions" 2>/dev/null

sleep 30
compare "before any expiry"

# Tombstones are removed once a cluster has run for ten minutes, in a sweep every 150 s. Each measurement
# takes as long.
sleep $((SECONDS < 630 ? 630 - SECONDS : 0))
echo "before: $(count keys) keys, $(count tombstones) tombstones"
compare "during expiry"

with=$(cpu "$dev") without=$(cpu "$lasting")
sleep 150
awk "BEGIN { printf \"without clients, expiry takes %.1f %% of a core on each node\n\",
	($(cpu "$dev") - $with - $(cpu "$lasting") + $without) / 150 / 3 * 100 }"
echo "after: $(count keys) keys, $(count tombstones) tombstones"
