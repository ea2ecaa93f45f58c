#!/usr/bin/env bash
# One entry of a large hash, set or sorted set beside one of a small one, on three local nodes, as the ratio of their times.
# Needs redis-tools.
#
#   benches/entries.sh PROGRAM [ENTRIES [PORT]]
set -- "$1" "${2:-100000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# rate ENTRIES CLIENTS COMMAND...: the commands a second on random entries. `%` in a key is that size.
rate() {
	local command=("${@:3}")
	redis-benchmark -p $((port + 3)) -r "$1" -c "$2" -n "${REQUESTS:-2000}" --csv "${command[@]//%/$1}" |
		tail -n 1 | cut -d '"' -f 4
}

# compare ENTRIES COMMAND...
compare() {
	for clients in 1 16; do
		for _ in 1 2 3; do
			echo "$(rate "$1" "$clients" "${@:2}") $(rate "$records" "$clients" "${@:2}")"
		done | awk '{ print $1 / $2 }' | spread "$2, of $1 entries, $clients at once"
	done
}

start
for entries in 10 100 "$records"; do
	seq -f '%012g' 0 $((entries - 1)) >"$work/names"
	sed 's/$/ value/' "$work/names" | xargs -n 4000 redis-cli -p $((port + 3)) HSET "hash-$entries" >/dev/null
	xargs -n 4000 redis-cli -p $((port + 3)) SADD "set-$entries" <"$work/names" >/dev/null
	awk '{ print int(rand() * 1000), $0 }' "$work/names" | xargs -n 4000 redis-cli -p $((port + 3)) ZADD "board-$entries" >/dev/null
done
echo "time with $records entries; median of three rounds (least-greatest)"
compare 10 HSET hash-% __rand_int__ value
compare 10 HGET hash-% __rand_int__
compare 100 ZINCRBY board-% 1 __rand_int__
compare 100 ZRANK board-% __rand_int__
compare 100 ZREVRANGE board-% 0 9 WITHSCORES
compare 100 SRANDMEMBER set-%
compare 100 HSCAN hash-% 0
# The member is put back, so that the size stays.
compare 100 EVAL "return redis.call('SADD', KEYS[1], redis.call('SPOP', KEYS[1]))" 1 set-%
