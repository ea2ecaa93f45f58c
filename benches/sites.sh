#!/usr/bin/env bash
# Two sites of three local nodes, 40 and 150 ms apart: the cost of a write, the lag, an idle link, and catching up after a cut in
# which a tenth of the records changed, and a wait for both sites after a restart.
# Needs ss. Fails if a target is missed. IDLE_SECONDS shortens the idle minute.
#
#   benches/sites.sh PROGRAM [RECORDS [PORT]]
. "$(dirname "$0")/clusters.sh"
command -v ss >/dev/null || { echo "ss is needed: apt install iproute2" >&2 && exit 1; }
unlinked=$port eu=$((port + 100)) us=$((port + 130))

cat >"$work/measure.py" <<'END'
import http.client, json, os, queue, re, statistics, subprocess, sys, threading, time

what, (delay, unlinked, eu, us) = sys.argv[1], map(int, sys.argv[2:])
WRITES, IDLE_SECONDS = 1000, int(os.environ.get("IDLE_SECONDS", 60))


def connect(port: int) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", port, timeout=30)


def ask(node: http.client.HTTPConnection, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    node.request(method, path, body)
    answer = node.getresponse()
    return answer.status, answer.read()


def put(node: http.client.HTTPConnection, path: str) -> float:
    began = time.monotonic()
    status, body = ask(node, "PUT", path, b"v" * 200)
    if status != 200:
        sys.exit(f"a write failed: {body.decode()}")
    return 1000 * (time.monotonic() - began)


def write() -> bool:
    """The two clusters take turns, so that both meet the same machine."""
    nodes, took = [connect(unlinked), connect(eu)], ([], [])
    for number in range(WRITES):
        for node, times in zip(nodes, took):
            times.append(put(node, f"/kv/shared/write/{delay}/{number}"))
            time.sleep(0.007)
    alone, linked = map(statistics.median, took)
    print(f"  p50 of a write: {linked:.2f} ms, {linked / alone:.2f} of an unlinked cluster's, target 1.10")
    return linked <= 1.1 * alone


def lag() -> bool:
    """From each acknowledgement in eu until a read in us finds the key."""
    written, lags = queue.Queue(), []

    def writer() -> None:
        node = connect(eu)
        for number in range(WRITES):
            path = f"/kv/shared/lag/{delay}/{number}"
            put(node, path)
            written.put((path, time.monotonic()))
            time.sleep(0.02)

    threading.Thread(target=writer, daemon=True).start()
    node = connect(us)
    for _ in range(WRITES):
        path, acknowledged = written.get(timeout=30)
        while ask(node, "GET", path)[0] != 200:
            if time.monotonic() - acknowledged > 120:
                sys.exit(f"{path} has not arrived")
            time.sleep(0.002)
        lags.append(1000 * (time.monotonic() - acknowledged))
    lags.sort()
    p50, p99, target = lags[WRITES // 2], lags[WRITES * 99 // 100], 2 * delay + 100
    print(f"  lag of {WRITES} writes: p50 {p50:.0f} ms, p99 {p99:.0f} ms, target {target}")
    return p99 < target


def traffic() -> dict[str, int]:
    """The bytes so far, in both directions and with TLS, of each connection to a listener for sites."""
    listeners = " or ".join(f"sport = :{eu + 10 * node + 5}" for node in range(6))
    text = subprocess.check_output(["ss", "-tinHO", "state", "established", f"( {listeners} )"], text=True)
    count = re.compile(r"bytes_(?:acked|received):(\d+)")
    return {" ".join(line.split()[2:4]): sum(map(int, count.findall(line))) for line in text.splitlines()}


def idle() -> bool:
    """Samples the connections, since some end meanwhile."""
    before, seen, began = traffic(), {}, time.monotonic()
    while time.monotonic() - began < IDLE_SECONDS:
        time.sleep(0.25)
        seen |= traffic()
    rate = sum(now - before.get(name, 0) for name, now in seen.items()) / (time.monotonic() - began)
    print(f"  an idle link: {rate:.0f} bytes a second in both directions together, target 2000")
    return 0 < rate < 2000


def arrived() -> bool:
    """Waits until us has all earlier writes of eu."""
    began, admin = time.monotonic(), connect(eu + 1)
    while (waited := time.monotonic() - began) < 1800:
        lag_ms = json.loads(ask(admin, "GET", "/sites")[1])["sites"][0]["lag_ms"]
        if lag_ms is not None and lag_ms <= 1000 * waited:
            return True
        time.sleep(0.1)
    return False


def restart() -> bool:
    """The pause lets all nodes notice the new process."""
    began, node = time.monotonic(), connect(eu)
    while time.monotonic() - began < 600:
        try:
            is_ready = ask(connect(eu + 10), "GET", "/readyz")[0] == 200
        except OSError:
            is_ready = False
        if is_ready:
            break
        time.sleep(0.1)
    time.sleep(1)
    began = time.monotonic()
    while time.monotonic() - began < 600:
        if ask(node, "PUT", "/kv/shared/restart?sites=2", b"v")[0] == 200:
            break
    waited = time.monotonic() - began
    print(f"  a write that waits for two sites, a second after a killed node is ready again: {waited:.1f} s, target 5")
    return waited < 5


sys.exit(0 if globals()[what]() else "  missed")
END
run() { python3 "$work/measure.py" "$1" "$delay" "$unlinked" "$eu" "$us"; }

# import COUNT: gives the first so many records new values in eu.
import() {
	lines shared/record/ "$1" >"$work/in"
	"$quorate" import "$work/in" --existing replace --endpoints "$(endpoints "$eu")" 2>"$work/said" >&2 || { cat "$work/said" >&2 && exit 1; }
}

digest() { "$quorate" export shared/record/ --endpoints "$(endpoints "$1")" 2>/dev/null | cksum; }

start
for delay in 40 150; do
	echo "$delay ms each way, $records records:"
	"$quorate" dev --sites 2 --site-delay "$delay" --dir "$work/sites" --base-port "$eu" >"$work/welcome" 2>"$work/dev" &
	sites=$!
	until grep -qs Ctrl-C "$work/welcome"; do
		kill -0 "$sites" || { cat "$work/dev" >&2 && exit 1; }
		sleep 0.2
	done
	run arrived
	for figure in write lag; do run "$figure" || missed=1; done
	[ -e "$work/in" ] || import "$records"
	run arrived
	run idle || missed=1
	"$quorate" dev cut us --dir "$work/sites" >/dev/null
	import $((records / 10))
	began=$EPOCHREALTIME
	"$quorate" dev heal --dir "$work/sites" >/dev/null
	run arrived
	awk "BEGIN { printf \"  equal %.1f s after a cut with $((records / 10)) changed records\n\", $EPOCHREALTIME - $began }"
	here=$(digest "$eu") there=$(digest "$us")
	[ "$here" = "$there" ] || { echo "the exports of the sites differ" >&2 && exit 1; }
	for step in kill start; do "$quorate" dev "$step" eu2 --dir "$work/sites" >/dev/null; done
	run restart || missed=1
	kill "$sites"
	wait "$sites"
	rm "$work/welcome"
done
exit "$missed"
