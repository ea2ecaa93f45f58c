#!/usr/bin/env bash
# What the order of a connection costs: pipelines of SET, DEL and one-key scripts, and one in which each DEL
# waits for a SET. One connection to three local nodes. About a minute. Needs redis-tools.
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

start
for _ in 1 2 3; do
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
