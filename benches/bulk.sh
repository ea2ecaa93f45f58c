#!/usr/bin/env bash
# The seconds that three local nodes take for an import from Redis, and for FLUSHDB. With BEFORE, another program
# takes turns with this one. About a minute for each. Needs redis-server and redis-tools.
#
#   [BEFORE=PROGRAM] [ROUNDS=3] benches/bulk.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-50000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
redis=$((port + 30))
TIMEFORMAT=%R

# round NAME PROGRAM: notes both times on a new cluster.
round() {
	quorate=$2
	start
	# A new node raises its feature level within this time.
	sleep 3
	{ time "$quorate" import --from "redis://127.0.0.1:$redis" 2>"$work/said"; } 2>>"$work/import-$1"
	grep -q "^$records created" "$work/said" || { cat "$work/said" >&2 && exit 1; }
	{ time redis-cli -p $((port + 3)) flushdb >"$work/said"; } 2>>"$work/FLUSHDB-$1"
	[ "$(redis-cli -p $((port + 3)) dbsize)" = 0 ] || { cat "$work/said" >&2 && exit 1; }
	kill "$dev"
	wait "$dev" || true
	rm -r "${work:?}/$port"
}

redis-server --bind 127.0.0.1 --port "$redis" --dir "$work" --save '' >/dev/null &
for _ in {1..100}; do
	redis-cli -p "$redis" ping >/dev/null 2>&1 && break
	sleep 0.1
done
seq -f "SET key:%012.0f $(printf 'x%.0s' {1..100})" "$records" | redis-cli -p "$redis" --pipe >/dev/null
for _ in $(seq "${ROUNDS:-3}"); do
	[ -z "${BEFORE:-}" ] || round before "$BEFORE"
	round now "$1"
done
for load in import FLUSHDB; do
	spread "$load of $records keys, seconds" <"$work/$load-now"
	[ -z "${BEFORE:-}" ] || ratios "$load-before" "$load-now" | spread "  speed, relative to the other program"
done
