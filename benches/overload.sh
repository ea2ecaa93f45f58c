#!/usr/bin/env bash
# What three nodes complete while clients ask for three times their capacity, and how soon they are back to
# normal afterwards. About half a minute for each operation.
#
#   benches/overload.sh PROGRAM [CONNECTIONS [PORT]]
#
# OPS names the operations of `quorate bench`. Fails if less than 80 % of the capacity is completed, or if a
# request fails more than 2 s after the load.
set -- "$1" "${2:-6000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
ulimit -n "$(ulimit -Hn)"

start
for op in ${OPS:-kv get}; do
	capacity=$(measure 4 --op "$op" | awk '{ printf "%d", $1 }')
	"$quorate" bench -o json --op "$op" --seconds 10 --rate $((3 * capacity)) --connections "$records" \
		>"$work/during" 2>/dev/null || true
	# With one key for each connection, it measures almost from the start.
	"$quorate" bench -o json --op "$op" --seconds 5 --rate $((capacity / 2)) --keys 64 >"$work/after" 2>/dev/null || true
	python3 - "$op" "$capacity" "$work/during" "$work/after" <<-'END' || missed=1
		import json, sys
		op, capacity = sys.argv[1], int(sys.argv[2])
		during, after = (json.load(open(path)) for path in sys.argv[3:])
		share = during["per_second"] / capacity
		print(f"{op}: {share:.2f} of {capacity} a second under three times that load; errors: {during['errors']}")
		print("  afterwards, failures and p99 in ms:", *(f"{it['failed']}/{it['p99_ms']:.0f}" for it in after["timeline"]))
		sys.exit(share < 0.8 or any(it["failed"] for it in after["timeline"][1:]))
	END
done
exit $missed
