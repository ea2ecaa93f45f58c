#!/usr/bin/env bash
# One field of a large hash beside one of a hash of ten, on three local nodes, as the ratio of their times.
# Needs redis-tools.
#
#   benches/entries.sh PROGRAM [FIELDS [PORT]]
set -- "$1" "${2:-100000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# rate FIELDS CLIENTS COMMAND [VALUE]: the commands a second on random fields of the hash of that size.
rate() {
	redis-benchmark -p $((port + 3)) -r "$1" -c "$2" -n "${REQUESTS:-2000}" --csv "$3" "hash-$1" __rand_int__ "${@:4}" |
		tail -n 1 | cut -d '"' -f 4
}

start
for fields in 10 "$records"; do
	seq -f '%012g' 0 $((fields - 1)) | sed 's/$/ value/' | xargs redis-cli -p $((port + 3)) HSET "hash-$fields" >/dev/null
done
echo "time in a hash of $records fields, of that in one of 10; median of three rounds (least-greatest)"
for clients in 1 16; do
	for command in "HSET value" HGET; do
		read -ra words <<<"$command"
		for _ in 1 2 3; do
			echo "$(rate 10 "$clients" "${words[@]}") $(rate "$records" "$clients" "${words[@]}")"
		done | awk '{ print $1 / $2 }' | spread "${words[0]}, $clients at once"
	done
done
