#!/usr/bin/env bash
# Scripts on two keys beside scripts on one, scripts that share a key, and a script that deletes keys one by one.
# About two minutes. Needs redis-tools. Fails if a target is missed or a request fails.
#
#   benches/scripts.sh PROGRAM [DELETED_KEYS [PORT]]
set -- "$1" "${2:-20000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

add="for n = 1, #KEYS do redis.call('set', KEYS[n], (redis.call('get', KEYS[n]) or 0) + 1) end"
flush="local n, cursor = 0, '0' repeat
	local page = redis.call('scan', cursor, 'match', 'group:*') cursor = page[1]
	for _, key in pairs(page[2]) do redis.call('del', key) n = n + 1 end
until cursor == '0' return n"

# scripts NAME NODES CLIENTS RUNS SCRIPT KEY...: notes the scripts a second. Each of these nodes gets so many clients and runs.
scripts() {
	local node runs=() began=$EPOCHREALTIME
	for node in $(seq 3 10 $((10 * $2))); do
		redis-benchmark -p $((port + node)) -c "$3" -n "$4" -r 10000 -q eval "$5" $(($# - 5)) "${@:6}" >/dev/null &
		runs+=($!)
	done
	for node in "${runs[@]}"; do wait "$node"; done
	awk "BEGIN { print $2 * $4 / ($EPOCHREALTIME - $began) }" >>"$work/$1"
}

start
for _ in 1 2 3; do
	scripts one 3 21 1500 "$add" a:__rand_int__
	scripts two 3 21 1500 "$add" a:__rand_int__ b:__rand_int__
	scripts same-one 3 21 1500 "$add" a
	scripts same-two 3 21 1500 "$add" a b
	scripts pair 3 67 2500 "$add" stock buyer
	scripts shared 3 67 2500 "$add" stock buyer:__rand_int__
	scripts shared-by-6 3 2 500 "$add" stock buyer:__rand_int__
	scripts shared-by-1 1 1 1000 "$add" stock buyer:__rand_int__
	scripts read 3 67 2500 "redis.call('get', KEYS[1]) return redis.call('incr', KEYS[2])" stock buyer:__rand_int__
	scripts declared 3 67 2500 "return redis.call('incr', KEYS[2])" stock buyer:__rand_int__
	scripts eight-by-1 1 1 600 "$add" {a..h}
	scripts eight-by-6 3 2 300 "$add" {a..h}
done
spread "scripts on one of 10000 keys, a second" <"$work/one"
judge two one 0.5 "  on two, of that"
spread "scripts on the same key, a second" <"$work/same-one"
judge same-two same-one 0.5 "  on the same two, of that"
spread "201 clients on the same two keys, a second" <"$work/pair"
judge shared pair 0.5 "  on one shared key and one of their own, of that"
judge read pair 0.5 "  if the shared key is only read"
judge declared pair 0.5 "  if it is only declared"
spread "one client on a shared key and one of its own, a second" <"$work/shared-by-1"
judge shared-by-6 shared-by-1 1 "  six clients, of that"
judge shared shared-by-6 1 "  201 clients, of six"
spread "one client on eight keys, a second" <"$work/eight-by-1"
judge eight-by-6 eight-by-1 1 "  six clients, of that"

seq -f "SET group:%.0f 1" "$records" | redis-cli -p $((port + 3)) --pipe >/dev/null
began=$EPOCHREALTIME
[ "$(redis-cli -p $((port + 3)) eval "$flush" 0)" = "$records" ]
awk "BEGIN { s = $EPOCHREALTIME - $began; printf \"$records deletes of a script, target 5 s: %.1f s\n\", s; exit s > 5 }" || missed=1
exit "$missed"
