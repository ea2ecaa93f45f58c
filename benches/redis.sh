#!/usr/bin/env bash
# redis-benchmark against three local nodes, beside their REST interface and a Redis with two replicas that
# syncs every write.
# About a minute. Needs redis-server and redis-tools. Fails if a target is missed or a request fails.
#
#   benches/redis.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# Connections to each node, and bytes of a value.
each=21 bytes=100
nodes=($((port + 3)) $((port + 13)) $((port + 23)))
redis=$((port + 30))

# rest OP: notes the operations a second of `quorate bench`.
rest() {
	measure 1.5 --op "$1" --keys "$records" --connections $((3 * each)) --value-size "$bytes" >>"$work/rest-$1"
}

# resp NAME COMMAND PIPELINE PORT PORT PORT: notes the commands a second of one redis-benchmark for each port.
resp() {
	local count at runs=()
	# redis-benchmark takes no duration. This count lasts a second at the load's last rate.
	count=$(tail -n 1 "$work/$1" 2>/dev/null || echo 0)
	count=$((count / 3 > 1000 ? count / 3 : 1000))
	for at in "${@:4}"; do
		redis-benchmark -p "$at" -t "$2" -P "$3" -c "$each" -n "$count" -r "$records" -d "$bytes" --csv \
			>"$work/part-${#runs[@]}" 2>"$work/said-${#runs[@]}" &
		runs+=($!)
	done
	for at in "${runs[@]}"; do
		wait "$at" || { cat "$work"/said-? >&2 && exit 1; }
	done
	# All send the same number of commands, so the slowest gives the duration.
	tail -qn 1 "$work"/part-? | cut -d '"' -f 4 | sort -n | awk 'NR == 1 { printf "%.0f\n", 3 * $1 }' >>"$work/$1"
}

start
for at in "$redis" $((redis + 1)) $((redis + 2)); do
	leader=(127.0.0.1 "$redis")
	[ "$at" != "$redis" ] || leader=(no one)
	mkdir "$work/$at"
	redis-server --bind 127.0.0.1 --port "$at" --dir "$work/$at" --save '' --appendonly yes --appendfsync always \
		--repl-diskless-sync-delay 0 --replicaof "${leader[@]}" >/dev/null &
done
for _ in {1..100}; do
	[ "$(redis-cli -p "$redis" info replication 2>/dev/null | grep -c state=online)" = 2 ] && break
	sleep 0.1
done
# Every GET finds a value.
for at in "${nodes[0]}" "$redis"; do
	seq -f "SET key:%012.0f $(printf "%0${bytes}d" 0)" 0 $((records - 1)) | redis-cli -p "$at" --pipe >/dev/null
done

# The loads take turns, and each ratio is taken within a round, so that the machine's changing speed cancels out.
# The first round only finds the counts.
for round in 0 1 2 3; do
	for command in set incr get; do
		case $round-$command in
		[1-3]-set) rest kv ;;
		[1-3]-get) rest get ;;
		esac
		resp "$command" "$command" 1 "${nodes[@]}"
		resp "piped-$command" "$command" 16 "${nodes[@]}"
		resp "redis-$command" "$command" 1 "$redis" "$redis" "$redis"
		resp "piped-redis-$command" "$command" 16 "$redis" "$redis" "$redis"
	done
done
sed -i 1d "$work"/{,piped-,redis-,piped-redis-}{set,incr,get}

echo "$((3 * each)) connections, $records keys, values of $bytes bytes; median of three rounds (least-greatest)"
spread "PUT at /kv/, ops/s" <"$work/rest-kv"
spread "GET at /v1/, ops/s" <"$work/rest-get"
judge set rest-kv 1 "SET, of the PUT"
judge incr rest-kv 1 "INCR, of the PUT"
judge get rest-get 1.2 "GET, of the GET at /v1/"
for command in set incr get; do
	spread "${command^^}, ops/s" <"$work/$command"
	judge "piped-$command" "$command" 2 "  with -P 16, of that"
	spread "  Redis with two replicas and appendfsync always, ops/s" <"$work/redis-$command"
	ratios "$command" "redis-$command" | spread "  Quorate, of Redis"
	ratios "piped-$command" "piped-redis-$command" | spread "  the same with -P 16"
done
exit "$missed"
