"""The loads of queues.sh. Its arguments are the first port, the size of the backlog, and the name of a load."""

import asyncio
import itertools
import statistics
import sys
import time
import uuid

PORT, BACKLOG, LOAD = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
SECONDS, CLIENTS, VALUE = 5, 32, "x" * 100

# A job is added, taken and finished as in BullMQ: each script declares the queue's keys, but not those of the job.
QUEUE = [f"bull:{name}" for name in ("wait", "active", "id", "completed", "events", "meta", "marker")]
EVENT = f"redis.call('hget', KEYS[6], 'paused') redis.call('xadd', KEYS[5], 'maxlen', '~', {BACKLOG}, '*', 'job', id)"
ADD = f"""local id = redis.call('incr', KEYS[3]) redis.call('hset', 'bull:' .. id, 'data', ARGV[1])
    redis.call('lpush', KEYS[1], id) redis.call('zadd', KEYS[7], 0, 0) {EVENT} return id"""
TAKE = f"""local id = redis.call('rpoplpush', KEYS[1], KEYS[2]) redis.call('set', 'bull:' .. id .. ':lock', ARGV[1])
    redis.call('hincrby', 'bull:' .. id, 'attempts', 1) {EVENT} return id"""
FINISH = f"""local id = ARGV[1] redis.call('lrem', KEYS[2], -1, id) redis.call('incr', KEYS[4])
    redis.call('del', 'bull:' .. id .. ':lock', 'bull:' .. id) {EVENT} return id"""


class Connection:
    """A client of one node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, *words: object) -> None:
        """Sends a command."""
        self.writer.write((f"*{len(words)}\r\n" + "".join(f"${len(str(it))}\r\n{it}\r\n" for it in words)).encode())

    async def receive(self) -> str:
        """Returns a reply, or the last element of an array. An error or a nil ends the program."""
        line = (await self.reader.readline()).decode().strip()
        if not line or "-" in line[:2]:
            sys.exit(f"the load {LOAD} has got the reply {line!r}")
        if line[0] == "*":
            return [await self.receive() for _ in range(int(line[1:]))][-1]
        return (await self.reader.readline()).decode().strip() if line[0] == "$" else line[1:]

    async def ask(self, *words: object) -> str:
        """Sends a command, and returns its reply."""
        self.send(*words)
        return await self.receive()


async def connect(node: int) -> Connection:
    """Connects to one of the three nodes."""
    return Connection(*await asyncio.open_connection("127.0.0.1", PORT + 3 + node % 3 * 10))


async def run_jobs(number: int, until: float) -> int:
    """Runs one job after the other, and returns their number."""
    client = await connect(number)
    for count in itertools.count():
        if time.monotonic() > until:
            break
        if LOAD == "set":
            await client.ask("SET", f"key:{number}:{count % 300}", VALUE)
        elif LOAD == "scripts":
            await client.ask("EVAL", ADD, len(QUEUE), *QUEUE, VALUE)
            job = await client.ask("EVAL", TAKE, len(QUEUE), *QUEUE, uuid.uuid4())
            await client.ask("EVAL", FINISH, len(QUEUE), *QUEUE, job)
        else:
            await client.ask("LPUSH", LOAD, VALUE)
            await client.ask("RPOP", LOAD)
    return count


async def fill() -> None:
    """Makes the backlog and the events."""
    client = await connect(0)
    for _ in range(BACKLOG // 500):
        await client.ask("LPUSH", "backlog", *[VALUE] * 500)
        for _ in range(500):
            client.send("XADD", "bull:events", "*", "job", 0)
        for _ in range(500):
            await client.receive()


async def wake() -> None:
    """Prints the median latency of a write, and the median time from a push until a blocked worker has its element."""
    producer, worker, writes, wakes = await connect(0), await connect(1), [], []
    for number in range(150):
        worker.send("BRPOP", f"idle:{number % 15}", 0)
        await asyncio.sleep(0.02)
        began = time.perf_counter()
        await producer.ask("SET", f"plain:{number % 15}", VALUE)
        writes.append(time.perf_counter() - began)
        began = time.perf_counter()
        producer.send("LPUSH", f"idle:{number % 15}", VALUE)
        await worker.receive()
        wakes.append(time.perf_counter() - began)
        await producer.receive()
    print(statistics.median(writes), statistics.median(wakes))


async def block() -> None:
    """Keeps 5000 clients blocked until its input ends."""
    clients = [await connect(0) for _ in range(5000)]
    for number, client in enumerate(clients):
        client.send("BLPOP", f"nothing:{number % 50}", 0)
    observer = await connect(0)
    while int(await observer.ask("EVAL", "return redis.call('info'):match('blocked_clients:(%d+)')", 0)) < len(clients):
        await asyncio.sleep(0.5)
    print("blocked", flush=True)
    sys.stdin.read()


async def main() -> None:
    """Runs the load."""
    if other := {"fill": fill, "wake": wake, "block": block}.get(LOAD):
        await other()
    else:
        until = time.monotonic() + SECONDS
        print(sum(await asyncio.gather(*(run_jobs(number, until) for number in range(CLIENTS)))))


asyncio.run(main())
