#!/usr/bin/env bash
# The pause of a move from Redis to three local nodes, and of the move back: the seconds from the programs' last write
# to the end of the command. The goal for each is 5 s, with a million keys and 1000 writes a second. Both Redis
# servers must be equal at the end. Needs redis-server and redis-tools.
#
#   [RATE=1000] benches/moving.sh PROGRAM [KEYS [PORT]]
. "$(dirname "$0")/clusters.sh"
old=$((port + 30)) new=$((port + 31))
TIMEFORMAT=%R

# writes PORT…: sends the same writes to each server, until the file `stop` exists.
writes() {
	python3 - "$work/stop" "$records" "${RATE:-1000}" "$@" <<-'END'
		import os, random, socket, sys, time
		keys, rate, *ports = map(int, sys.argv[2:])
		servers = [socket.create_connection(("127.0.0.1", port)).makefile("rwb") for port in ports]
		began, sent = time.monotonic(), 0
		while not os.path.exists(sys.argv[1]):
		    names = [b"key:%012d" % random.randint(1, keys) for _ in range(50)]
		    lines = [b"DEL %s\r\n" % names.pop()] + [b"SET %s %0100d\r\n" % (name, sent) for name in names]
		    for server in servers:
		        server.write(b"".join(lines))
		        server.flush()
		        if any(server.readline().startswith(b"-") for _ in lines):
		            sys.exit("a write failed")
		    sent += len(lines)
		    time.sleep(max(0, began + sent / rate - time.monotonic()))
		print(f"  {sent / (time.monotonic() - began):.0f} writes a second")
	END
}

# move VERB FLAG PORT WRITTEN_PORT…
move() {
	echo "$1 of $records keys"
	writes "${@:4}" &
	local writer=$! began=$SECONDS
	"$quorate" "$1" "$2" "redis://127.0.0.1:$3" --follow 2>"$work/$1" &
	local mover=$!
	until grep -qs 'all keys are compared' "$work/$1"; do
		kill -0 "$mover" || { cat "$work/$1" >&2 && touch "$work/stop" && exit 1; }
		sleep 0.2
	done
	echo "  compared after $((SECONDS - began)) s"
	sleep 5
	touch "$work/stop"
	wait "$writer"
	kill "$mover"
	{ time wait "$mover"; } 2>"$work/$1-pause" || { cat "$work/$1" >&2 && exit 1; }
	echo "  pause: $(cat "$work/$1-pause") s"
	rm "$work/stop"
}

for redis in "$old" "$new"; do
	redis-server --bind 127.0.0.1 --port "$redis" --dir "$work" --save '' --enable-debug-command local >/dev/null &
done
# shellcheck disable=SC2119 # The cluster has its default settings.
start
# A new node raises its feature level within this time.
sleep 3
seq -f "SET key:%012.0f $(printf 'x%.0s' {1..100})" "$records" | redis-cli -p "$old" --pipe >/dev/null
move import --from "$old" "$old"
move export --to "$new" $((port + 3)) "$old"
[ "$(redis-cli -p "$old" debug digest)" = "$(redis-cli -p "$new" debug digest)" ] || { echo "the keys differ" && exit 1; }
for verb in import export; do
	awk '{ exit $1 >= 5 }' "$work/$verb-pause" || { echo "the $verb has missed its goal" && exit 1; }
done
