#!/usr/bin/env bash
# How soon a watcher sees a write, and what idle watchers cost, on three local nodes. About a minute.
# Fails if a target is missed.
#
#   benches/watch.sh PROGRAM [WATCHERS [PORT]]
set -- "$1" "${2:-5000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

ulimit -n "$(ulimit -Hn)"
start
python3 - "$port" "$records" <<'END'
import asyncio, sys, time, urllib.request

port, watchers = map(int, sys.argv[1:])
WRITES, IDLE_SECONDS = 1000, 24


async def watch(prefix: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET /v1/?watch=true&prefix={prefix} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
    status = await reader.readline()
    if b" 200 " not in status:
        sys.exit(f"a watch was refused: {status.decode()}")
    await reader.readuntil(b"event: ready\ndata: {}")
    return reader, writer


async def delays() -> list[float]:
    """Milliseconds from each acknowledgement on one node to its event on another, sorted."""
    events, connection = await watch("delay/")
    answers, requests = await asyncio.open_connection("127.0.0.1", port + 10)
    found = []
    for number in range(WRITES):
        requests.write(f"PUT /kv/delay/{number} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\n1".encode())
        answer = await answers.readuntil(b"}\n")
        acknowledged = time.monotonic()
        if b" 200 " not in answer:
            sys.exit(f"a write failed: {answer.decode()}")
        await asyncio.wait_for(events.readuntil(f'put\ndata: {{"key":"delay/{number}"'.encode()), 10)
        found.append(1000 * (time.monotonic() - acknowledged))
        await asyncio.sleep(0.01)
    connection.close()
    return sorted(found)


def metric(name: str) -> float:
    page = urllib.request.urlopen(f"http://127.0.0.1:{port + 1}/metrics").read().decode()
    return next(float(line.split()[-1]) for line in page.splitlines() if line.startswith(name))


async def percent_of_a_core(seconds: int) -> float:
    before = metric("process_cpu_seconds_total")
    await asyncio.sleep(seconds)
    return 100 * (metric("process_cpu_seconds_total") - before) / seconds


async def main() -> bool:
    await asyncio.sleep(3)
    alone = await percent_of_a_core(8)
    found = await delays()
    p50, p99 = found[WRITES // 2], found[WRITES * 99 // 100]
    print(f"from acknowledgement to event, {WRITES} writes: p50 {p50:.1f} ms, p99 {p99:.1f} ms, target 50")
    memory = metric("process_resident_memory_bytes")
    idle = [await watch(f"idle/{number}/") for number in range(watchers)]
    used = await percent_of_a_core(IDLE_SECONDS)
    each = (metric("process_resident_memory_bytes") - memory) / len(idle) / 1024
    print(f"a node with {watchers} idle watchers: {used:.1f} % of a core, target 5; without them {alone:.1f} %; {each:.0f} KiB each")
    return p99 <= 50 and used < 5 and metric('quorate_watchers{kind="prefix"}') == watchers


sys.exit(0 if asyncio.run(main()) else "  missed")
END
