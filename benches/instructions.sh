#!/usr/bin/env bash
# The instructions that one node executes for a pipelined Redis command, beside those of redis-server. A count
# repeats within a few per cent on a busy machine, where a timing does not. The node runs alone, so nothing is
# replicated. About a minute. Needs valgrind, redis-server and redis-tools.
#
#   benches/instructions.sh PROGRAM [COMMANDS [PORT]]
#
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
	control -i on
	for command in set incr get; do
		# Under valgrind, a busy machine can make the node miss a deadline.
		for _ in 1 2 3; do
			load "$command" && control -z && load "$command" && control -d "$command" && break
		done
		awk -v what="$1, ${command^^}" -v n="$records" '/^totals:/ { printf "%s: %.0f instructions\n", what, $2 / n }' \
			"$profiles/$1.$((++dump))"
	done
	kill "$server"
	wait "$server" || true
}

profile quorate "$quorate" server --data-dir "$work/node" --redis "127.0.0.1:$port" \
	--client "127.0.0.1:$((port + 1))" --admin "127.0.0.1:$((port + 2))" --peer "127.0.0.1:$((port + 3))"
profile redis redis-server --bind 127.0.0.1 --port "$port" --dir "$work" --save '' --appendonly yes
