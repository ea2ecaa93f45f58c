#!/usr/bin/env bash
# The instructions that one node executes for a pipelined Redis command, beside those of redis-server. A count
# repeats within a few per cent on a busy machine, where a timing does not. The node runs alone, so nothing is
# replicated. About a minute. Needs valgrind, redis-server and redis-tools.
#
#   benches/instructions.sh PROGRAM [COMMANDS [PORT]]
#
# BASELINE=PROGRAM compares with another program of Quorate instead of redis-server, and prints the ratios.
# ORDINARY=1 makes the keys ordinary.
# ROUNDS=N counts each command N times, and prints the median with the least and the greatest count.
# PROFILES=FOLDER keeps the profiles, for `callgrind_annotate`.
set -- "$1" "${2:-8000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
profiles=${PROFILES:-$work}

load() { redis-benchmark -q -p "$port" -t "$1" -r 2000 -d 100 -n "$records" -c 8 -P 16 >/dev/null; }
control() { callgrind_control "$@" "$server" >/dev/null 2>&1; }

# profile NAME PROGRAM...: prints the counts of a server that listens at $port.
profile() {
	valgrind --tool=callgrind --instr-atstart=no --callgrind-out-file="$profiles/$1" "${@:2}" >/dev/null 2>&1 &
	local server=$! dump=0
	for _ in {1..180}; do
		[ "$(redis-cli -p "$port" incr ready 2>/dev/null)" = 1 ] && break
		sleep 0.5
	done
	# A new node raises its feature level within this time.
	sleep 5
	[ -z "${ORDINARY:-}" ] || [ "$1" = redis ] || "$2" strong remove redis/0/ --yes --admin "127.0.0.1:$((port + 2))" >/dev/null
	control -i on
	for command in set incr get; do
		for _ in $(seq "${ROUNDS:-1}"); do
			# Under valgrind, a busy machine can make the node miss a deadline.
			for _ in 1 2 3; do
				load "$command" && control -z && load "$command" && control -d "$command" && break
			done
			dump=$((dump + 1))
			awk -v n="$records" '/^totals:/ { printf "%.0f\n", $2 / n }' "$profiles/$1.$dump" >>"$work/$1-$command"
		done
		spread "$1, instructions for ${command^^}" %d <"$work/$1-$command"
	done
	kill "$server"
	wait "$server" || true
}

# node NAME PROGRAM: prints the counts of a program of Quorate.
node() {
	profile "$1" "$2" server --data-dir "$work/$1-data" --redis "127.0.0.1:$port" \
		--client "127.0.0.1:$((port + 1))" --admin "127.0.0.1:$((port + 2))" --peer "127.0.0.1:$((port + 3))"
}

node quorate "$quorate"
if [ -n "${BASELINE:-}" ]; then
	node baseline "$BASELINE"
	for command in set incr get; do
		ratios "quorate-$command" "baseline-$command" | spread "quorate ÷ baseline, ${command^^}"
	done
else
	profile redis redis-server --bind 127.0.0.1 --port "$port" --dir "$work" --save '' --appendonly yes
fi
