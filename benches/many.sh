#!/usr/bin/env bash
# 100 keys in one request against 100 requests in a row on one connection, on three local nodes. About 30 s.
# Fails if the target is missed, or a key fails.
#
#   benches/many.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-100}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

start
lines key "$records" | "$quorate" import - 2>/dev/null
# The client is a plain socket, since the cost of an HTTP library for each request would flatter the ratio.
python3 - "$port" "$records" "$work" <<-'END'
	import json, socket, sys, time

	port, count, work = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
	connection = socket.create_connection(("127.0.0.1", port))
	connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
	answers = connection.makefile("rb")

	def request(method: str, path: str, body: object = None) -> bytes:
	    text = "" if body is None else json.dumps(body)
	    head = f"{method} /v1/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json"
	    return f"{head}\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode()

	def rate(requests: list[bytes]) -> float:
	    """Keys per second, for a second and a half."""
	    began, keys = time.perf_counter(), 0
	    while time.perf_counter() - began < 1.5:
	        for one in requests:
	            connection.sendall(one)
	            status, length = answers.readline(), 0
	            while (line := answers.readline()) != b"\r\n":
	                if line.startswith(b"content-length:"):
	                    length = int(line[15:])
	            body = answers.read(length)
	            if b" 200 " not in status or b'"outcome"' in body:
	                sys.exit(f"a key failed: {body[:300]!r}")
	        keys += count
	    return keys / (time.perf_counter() - began)

	keys = [f"key{n:07}" for n in range(1, count + 1)]
	put = {"value": "v" * 198, "clock": "latest"}
	loads = {
	    "get": [request("GET", key) for key in keys],
	    "read": [request("POST", "?many=read", {"keys": keys})],
	    "put": [request("PUT", key, put) for key in keys],
	    "write": [request("PATCH", "?many=write", {"writes": [{"method": "PUT", "key": key, **put} for key in keys]})],
	}
	for _ in range(5):
	    for name, requests in loads.items():
	        with open(f"{work}/{name}", "a") as rates:
	            print(rate(requests), file=rates)
END

echo "$records keys; median of five rounds (least-greatest)"
spread "GETs in a row, keys/s" <"$work/get"
judge read get 5 "read in one request, times that"
spread "PUTs in a row, keys/s" <"$work/put"
ratios write put | spread "written in one request, times that"
exit "$missed"
