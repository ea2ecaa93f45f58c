#!/usr/bin/env bash
# What the order of a connection costs: pipelines of SET, DEL and one-key scripts, and one in which each DEL
# waits for a SET. One connection to three local nodes. Also a MULTI of 100 SETs. About a minute.
# Needs redis-tools. Fails if a command fails.
#
#   benches/pipelines.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-6000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# piped NAME FORMAT: sends a line for each key, and notes the commands a second.
piped() {
	awk -v keys="$records" -v format="$2" 'BEGIN { for (n = 0; n < keys; n++) printf format "\r\n", n, n }' >"$work/in"
	local began=$EPOCHREALTIME
	redis-cli -p $((port + 3)) --pipe <"$work/in" >"$work/said" || { cat "$work/said" >&2 && exit 1; }
	awk "END { print NR / ($EPOCHREALTIME - $began) }" "$work/in" >>"$work/$1"
}

# in_multis NAME CLIENTS: each client sets its keys, 100 in a MULTI as redis-py does. Notes the SETs a second.
in_multis() {
	local client began clients=()
	for client in $(seq "$2"); do
		awk -v keys="$records" -v client="$client" 'BEGIN { for (n = 0; n < keys; n++)
			printf "%sSET multi:%d:%d v\r\n%s", n % 100 ? "" : "MULTI\r\n", client, n, n % 100 < 99 && n < keys - 1 ? "" : "EXEC\r\n" }' >"$work/in-$client"
	done
	began=$EPOCHREALTIME
	for client in $(seq "$2"); do
		redis-cli -p $((port + client % 3 * 10 + 3)) --pipe <"$work/in-$client" >/dev/null &
		clients+=($!)
	done
	for client in "${clients[@]}"; do wait "$client"; done
	awk "BEGIN { print $2 * $records / ($EPOCHREALTIME - $began) }" >>"$work/$1"
}

start
for _ in 1 2 3; do
	for count in 1 12; do
		in_multis "multi-$count" "$count"
	done
	piped set "SET key:%d v"
	piped del "DEL key:%d"
	piped script "EVAL \"return redis.call('incr', KEYS[1])\" 1 count:%d"
	piped mixed 'SET key:%d v\r\nDEL count:%d'
done

echo "$records keys; median of three rounds (least-greatest)"
spread "SET, ops/s" <"$work/set"
ratios del set | spread "DEL, of that"
ratios script set | spread "a script on one key, of that"
ratios mixed set | spread "SET and DEL in turn, of that"
for count in 1 12; do
	spread "SET in a MULTI, clients: $count, ops/s" <"$work/multi-$count"
done
