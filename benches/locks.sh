#!/usr/bin/env bash
# Scripts whose keys the clients of all nodes contest, under an ordinary and a strong prefix. Then scripts on two keys
# beside scripts on one, scripts that share a key, and a script that deletes keys one by one.
# About four minutes. With ONLY=contested it ends after the first part, which takes 100 seconds.
# Needs redis-tools. Fails if a target is missed or a request fails.
#
#   [ONLY=contested] benches/locks.sh PROGRAM [DELETED_KEYS [PORT]]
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

# contest NAME CLIENTS SCRIPT ARGUMENTS: notes the scripts a second of so many clients, which are spread over the nodes.
# In the arguments, @ is the prefix of the load's keys, #: is one of four numbers, and % is one of 10000. Each call draws anew.
contest() {
	local client seconds=2.5 runs=()
	for client in $(seq "$2"); do
		awk -v line="eval \"$3\" ${4//@/$prefix:$1:}" -v seed="$RANDOM" 'BEGIN { for (srand(seed); ; ) {
			call = line; gsub(/#:/, int(4 * rand()) ":", call); gsub(/%/, int(10000 * rand()), call); print call } }' |
			timeout "$seconds" redis-cli -p $((port + 3 + client % 3 * 10)) >"$work/replies-$client" &
		runs+=($!)
	done
	wait "${runs[@]}" || true
	cat "$work"/replies-* >"$work/replies" && rm "$work"/replies-*
	if [ ! -s "$work/replies" ] || grep -m 1 '[^0-9]' "$work/replies" >&2; then
		echo "the load $1 has failed under the $prefix prefix" >&2 && missed=1
	fi
	awk "/^[0-9]+\$/ { n++ } END { print n / $seconds }" "$work/replies" >>"$work/$prefix-$1"
}

contests() {
	local buy="local n = redis.call('incr', KEYS[1]) redis.call('set', KEYS[2] or ARGV[1], n) return n"
	local count="for n = 3, #KEYS do redis.call('get', KEYS[n]) end redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
	for _ in 1 2 3; do
		for prefix in ordinary strong; do
			contest declared 12 "$buy" "2 @stock @buyer:%"
			contest undeclared 12 "$buy" "1 @stock @buyer:%"
			for clients in 1 6; do
				contest "pairs-by-$clients" "$clients" "$count" "4 @key:#:count @team:count @key:#:window @team:window"
				contest "eight-by-$clients" "$clients" "$count" "8 $(echo @{a..h})"
			done
		done
	done
}

start
"$quorate" strong set redis/0/strong: --admin "127.0.0.1:$((port + 1))" >/dev/null
contests
spread "12 clients on a shared key and one of their own, a second" <"$work/ordinary-declared"
judge ordinary-undeclared ordinary-declared 0.7 "  if their own is not declared, of that"
spread "one client on a shared pair of keys and one of four other pairs, a second" <"$work/ordinary-pairs-by-1"
judge ordinary-pairs-by-6 ordinary-pairs-by-1 1.3 "  six clients, of that"
spread "one client on eight keys, of which it writes two, a second" <"$work/ordinary-eight-by-1"
judge ordinary-eight-by-6 ordinary-eight-by-1 1.3 "  six clients, of that"
echo "under a strong prefix, of the same load under an ordinary one"
judge strong-undeclared ordinary-undeclared 0.5 "  12 clients with an undeclared key"
judge strong-pairs-by-6 ordinary-pairs-by-6 0.5 "  six clients on two pairs"
judge strong-eight-by-6 ordinary-eight-by-6 0.5 "  six clients on eight keys"
for load in declared pairs-by-1 eight-by-1; do
	ratios "strong-$load" "ordinary-$load" | spread "  the baseline $load"
done
[ "${ONLY:-}" != contested ] || exit "$missed"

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
