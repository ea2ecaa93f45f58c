#!/usr/bin/env bash
# Scripts on two keys beside scripts on one, and a script that deletes keys one by one. About a minute.
# Needs redis-tools. Fails if a target is missed or a request fails.
#
#   benches/locks.sh PROGRAM [DELETED_KEYS [PORT]]
set -- "$1" "${2:-20000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

add="for n = 1, #KEYS do redis.call('set', KEYS[n], (redis.call('get', KEYS[n]) or 0) + 1) end"
flush="local n, cursor = 0, '0' repeat
	local page = redis.call('scan', cursor, 'match', 'group:*') cursor = page[1]
	for _, key in pairs(page[2]) do redis.call('del', key) n = n + 1 end
until cursor == '0' return n"

# scripts NAME KEY...: notes the scripts a second of 21 connections to each node.
scripts() {
	local node runs=() began=$EPOCHREALTIME
	for node in 3 13 23; do
		redis-benchmark -p $((port + node)) -c 21 -n 1500 -r 10000 -q eval "$add" $(($# - 1)) "${@:2}" >/dev/null &
		runs+=($!)
	done
	for node in "${runs[@]}"; do wait "$node"; done
	awk "BEGIN { print 4500 / ($EPOCHREALTIME - $began) }" >>"$work/$1"
}

start
for _ in 1 2 3; do
	scripts one a:__rand_int__
	scripts two a:__rand_int__ b:__rand_int__
	scripts same-one a
	scripts same-two a b
done
spread "scripts on one of 10000 keys, a second" <"$work/one"
judge two one 0.5 "  on two, of that"
spread "scripts on the same key, a second" <"$work/same-one"
judge same-two same-one 0.5 "  on the same two, of that"

seq -f "SET group:%.0f 1" "$records" | redis-cli -p $((port + 3)) --pipe >/dev/null
began=$EPOCHREALTIME
[ "$(redis-cli -p $((port + 3)) eval "$flush" 0)" = "$records" ]
awk "BEGIN { s = $EPOCHREALTIME - $began; printf \"$records deletes of a script, target 5 s: %.1f s\n\", s; exit s > 5 }" || missed=1
exit "$missed"
