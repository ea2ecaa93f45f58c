#!/usr/bin/env bash
# The time from PUBLISH at one of three local nodes until a subscriber at another has the message. Needs python3.
#
#   benches/channels.sh PROGRAM [MESSAGES [PORT]]
set -- "$1" "${2:-5000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

start
python3 - "$port" "$records" <<-'END'
	import socket, sys, time
	port, messages = map(int, sys.argv[1:])
	publisher, subscriber = (socket.create_connection(("127.0.0.1", port + node), 10) for node in (3, 13))
	subscriber.sendall(b"SUBSCRIBE news\r\n")
	subscriber.recv(1000)
	times = []
	for _ in range(messages):
	    began = time.perf_counter()
	    publisher.sendall(b"PUBLISH news " + b"x" * 100 + b"\r\n")
	    assert subscriber.recv(1000).endswith(b"x\r\n")
	    times.append(1000 * (time.perf_counter() - began))
	    assert publisher.recv(1000) == b":1\r\n"
	times.sort()
	p50, p99 = times[messages // 2], times[messages * 99 // 100]
	print(f"from PUBLISH to a subscriber at another node: p50 {p50:.2f} ms, p99 {p99:.2f} ms")
END
