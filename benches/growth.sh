#!/usr/bin/env bash
# What a request and an idle node cost with more keys and more nodes, under half reads and half writes.
# About ten minutes. Fails if a request fails. LOAD_SECONDS shortens each measurement.
#
#   benches/growth.sh PROGRAM [MOST_KEYS [PORT]]
. "$(dirname "$0")/clusters.sh"
seconds=${LOAD_SECONDS:-15}

# load FLAGS: prints the operations a second, their median latency, and the CPU microseconds of all nodes for one.
load() {
	local before began rate p50
	: >"$work/said"
	measure "$seconds" --op mixed "$@" >"$work/rate" &
	# The first line with a rate follows the writing of the keys.
	while kill -0 $! 2>/dev/null && ! grep -q '/s,' "$work/said"; do sleep 0.05; done
	before=$(cpu "$dev") began=$EPOCHREALTIME
	wait $!
	read -r rate p50 <"$work/rate"
	awk "BEGIN { printf \" %.0f | %.2f | %.0f |\", $rate, $p50, 1e6 * ($(cpu "$dev") - $before) / ($EPOCHREALTIME - $began) / $rate }"
}

echo "| nodes | keys | ops/s | p50 ms | CPU µs | paced ops/s | p50 ms | CPU µs | idle node, % of a core | largest node, MiB |"
echo "|---|---|---|---|---|---|---|---|---|---|"
for size in "3 $((records / 100))" "3 $((records / 10))" "3 $records" "5 $((records / 100))" "9 $((records / 100))"; do
	read -r nodes keys <<<"$size"
	start --nodes "$nodes"
	QUORATE_ENDPOINTS=$(seq -s , -f '127.0.0.1:%.0f' "$port" 10 $((port + 10 * nodes - 10)))
	for node in ${QUORATE_ENDPOINTS//,/ }; do
		curl -sf --retry 30 --retry-delay 1 --retry-all-errors -o /dev/null "$node/readyz"
	done
	printf '| %s | %s |' "$nodes" "$keys"
	load --keys "$keys" --connections 64
	# Few operations share a message or a sync at this rate, whatever the number of nodes.
	load --keys $((records / 100)) --connections 64 --rate 1000
	# The engine finishes its merges first.
	sleep "$seconds"
	before=$(cpu "$dev")
	sleep "$seconds"
	ps -o rss= --ppid "$dev" | sort -n |
		awk "END { printf \" %.1f | %.0f |\n\", 100 * ($(cpu "$dev") - $before) / $seconds / $nodes, \$1 / 1024 }"
	kill "$dev"
	wait "$dev" || true
	rm -r "${work:?}/$port"
done
