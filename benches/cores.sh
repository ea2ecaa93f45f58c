#!/usr/bin/env bash
# The CPU time of one node's threads for each request, on three local nodes. It shows which thread would limit a
# machine with more cores, and at what rate. About 30 s.
#
#   benches/cores.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# The name and the CPU nanoseconds of each thread of the first node.
threads() {
	for task in "/proc/$(pgrep -o -P "$dev")"/task/*; do
		echo "$(sed 's/[ :|].*//' "$task/comm") $(cut -d' ' -f1 "$task/schedstat")"
	done
}

start
measure 1 --op put --keys "$records" >/dev/null
for op in put kv; do
	threads >"$work/before"
	writes=$(count store operations)
	measure 8 --op "$op" --keys "$records" | awk -v op="$op" '{ printf "%s: %.0f ops/s\n", op, $1 }'
	writes=$(($(count store operations) - writes))
	threads | awk -v writes="$writes" 'NR == FNR { ns[$1] -= $2; next } { ns[$1] += $2 }
		END { for (name in ns) if (ns[name] > 50 * writes) printf "  %s: %.1f µs a write, so one core does %.0f a second\n",
			name, ns[name] / writes / 1e3, 1e9 * writes / ns[name] }' "$work/before" -
done
