#!/usr/bin/env bash
# Transactions on one hash, on three local nodes: the time of a tenth of the commands and of all, and the
# longest wait of another key, meanwhile and for as long without them. About 20 seconds.
# Needs redis-tools. Fails if a command fails.
#
#   benches/transactions.sh PROGRAM [FIELDS [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# transaction NAME COUNT COMMAND...: notes the milliseconds of one MULTI. `&` in a command is the field's number.
transaction() {
	local began
	{ echo MULTI && seq "$2" | sed "s/.*/$(printf '%s\\n' "${@:3}")/" && echo EXEC; } >"$work/commands"
	began=$(date +%s%N)
	redis-cli -p $((port + 3)) --pipe <"$work/commands" >/dev/null
	echo $((($(date +%s%N) - began) / 1000000)) >>"$work/$1-$2"
}

# beside NAME COMMAND...: increments another key until the command has ended, and notes the slowest reply.
beside() {
	rm -f "$work/ended"
	until [ -e "$work/ended" ]; do
		redis-benchmark -p $((port + 13)) -c 1 -n 300 --csv INCR other | tail -n 1 | cut -d '"' -f 16
	done >"$work/waits" &
	"${@:2}"
	touch "$work/ended"
	wait $!
	sort -n "$work/waits" | tail -n 1 >>"$work/$1"
}

transactions() {
	for count in $((records / 10)) "$records"; do
		key=hash-$1-$count
		transaction HSET "$count" "HSET $key field& value&"
		transaction HSET-again "$count" "HSET $key field& other&"
		transaction HGET "$count" "HGET $key field&"
		transaction HINCRBY+HGET "$count" "HINCRBY $key-sums field& 1" "HGET $key-sums field&"
		# Errors inside the reply of EXEC do not fail redis-cli.
		for hash in "$key" "$key-sums"; do
			[ "$(redis-cli -p $((port + 3)) HLEN "$hash")" = "$count" ] || { echo "$hash is incomplete" >&2 && exit 1; }
		done
	done
}

start
for round in 1 2 3 4 5; do
	since=$(date +%s%N)
	beside other transactions "$round"
	beside alone sleep "$((($(date +%s%N) - since) / 1000000))e-3"
done

echo "milliseconds; median of five rounds (least-greatest)"
for name in HSET HSET-again HGET HINCRBY+HGET; do
	for count in $((records / 10)) "$records"; do
		spread "$count × $name" <"$work/$name-$count"
	done
done
spread "slowest INCR of another key" <"$work/other"
spread "the same without transactions" <"$work/alone"
