#!/usr/bin/env bash
# A cache under churn, its hit ratio beside that of Redis, and a cache of many keys in little memory. About eight
# minutes for the first two parts, and ten for the third. Needs redis-server and redis-tools.
#
#   [PARTS="churn hits many"] benches/cache.sh PROGRAM [KEYS OF THE THIRD PART [PORT]]
set -- "$1" "${2:-10000000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

parts=${PARTS:-churn hits many}
for part in ${parts/churn/capacity churn}; do
	if [ "$part" = many ]; then
		"$quorate" server --data-dir "$work/$port" --replicas 1 --bootstrap-expect 1 --memory 512MiB --log-actions no \
			--client "127.0.0.1:$port" \
			--admin "127.0.0.1:$((port + 1))" --peer "127.0.0.1:$((port + 2))" --redis "127.0.0.1:$((port + 3))" >/dev/null &
		dev=$!
	else
		start
	fi
	redis-server --bind 127.0.0.1 --port $((port + 33)) --dir "$work" --save '' >/dev/null &
	redis=$!
	# A new node raises its feature level within this time.
	sleep 3
	python3 "$(dirname "$0")/cache.py" "$part" "$port" "$records" "$dev" "$work/$port" "$quorate"
	kill "$dev" "$redis"
	wait "$dev" "$redis" || true
	rm -r "${work:?}/$port"
done
