"""Strong keys: locks, and keys beyond the ordinary limits."""

import asyncio
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from conftest import Cluster, wait_until

from quorate import AsyncClient, Client, Lock, LockBusy, LockLost, QuorateError, Unavailable

Send = Callable[[httpx.Request], httpx.Response]
Fault = Callable[[httpx.Request, Send], httpx.Response]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("locks"))
    try:
        cluster.make_strong("lock/")
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def client(cluster: Cluster) -> Iterator[Client]:
    with Client(cluster.endpoints) as client:
        yield client


@pytest.fixture
def faults(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Fault]]:
    """Faults by the method and path of a request. Each one handles the next such request."""
    faults: dict[str, Fault] = {}
    send = httpx.HTTPTransport.handle_request

    def handle(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        line = f"{request.method} {request.url.path}"
        fault = faults.pop(line) if line in faults else lambda request, send: send(request)
        return fault(request, lambda request: send(transport, request))

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)
    yield faults
    assert faults == {}


def lose_answer(request: httpx.Request, send: Send) -> httpx.Response:
    send(request).read()
    raise httpx.ReadError("the answer was lost")


def test_a_lock_excludes_others_until_it_is_released(client: Client) -> None:
    with client.with_options(strict=True).lock("lock/one", ttl=60) as first:
        began = time.monotonic()
        with pytest.raises(LockBusy):
            client.lock("lock/one", ttl=60, timeout=0.3)
        assert time.monotonic() - began >= 0.3
        (before,) = client.read("lock/one").expires
        first.renew()
        (after,) = client.read("lock/one").expires
        assert before
        assert after
        assert after > before
    with client.lock(b"lock/one", ttl=60, timeout=0) as second:
        first.release()
        with pytest.raises(LockLost):
            first.renew()
        second.renew()
    assert (first.fence, second.fence, client.read("lock/one/fence").expires) == (1, 2, [None])


def test_an_expired_lock_is_lost_and_does_not_release_its_successor(client: Client) -> None:
    first = client.lock("lock/expired", ttl=1)
    with client.lock("lock/expired", ttl=60) as second:
        assert second.fence > first.fence
        with pytest.raises(LockLost):
            first.renew()
        with pytest.raises(LockLost), first:
            pass
    for call in (first.renew, first.release):  # the key is absent now
        with pytest.raises(LockLost):
            call()


def test_an_exception_of_the_block_releases_the_lock_and_takes_precedence(client: Client) -> None:
    with pytest.raises(KeyError), client.lock("lock/raises", ttl=60):
        raise KeyError
    lost = client.lock("lock/raises", ttl=60, timeout=0)
    client.delete("lock/raises")
    with pytest.raises(KeyError), lost:
        raise KeyError


def test_keys_that_are_not_strong_are_refused(client: Client) -> None:
    for key, fence_key in (("ordinary", "lock/fences"), ("lock/refused", "ordinary")):
        with pytest.raises(QuorateError) as error:
            client.lock(key, ttl=60, fence_key=fence_key)
        assert (type(error.value), error.value.code) == (QuorateError, "not_strong")
        assert client.get_many([key, fence_key]) == {}


def test_the_counter_never_expires(cluster: Cluster, client: Client) -> None:
    cluster.admin("expiry", "set", "lock/default/", "--default", "1h")
    cluster.admin("expiry", "set", "lock/max/", "--max", "1h")
    wait_until(lambda: client.put("lock/max/probe", 1) and client.read("lock/max/probe").expires != [None])
    client.lock("lock/default/a", ttl=60).release()
    assert client.read("lock/default/a/fence").expires == [None]
    with pytest.raises(QuorateError, match="fence_expires"):
        client.lock("lock/max/a", ttl=60)
    client.lock("lock/max/a", ttl=60, timeout=0, fence_key="lock/shared").release()


@pytest.mark.parametrize("line", ["PUT /kv/{}", "PATCH /v1/{}/fence", "PATCH /v1/{}", "DELETE /kv/{}"])
def test_a_lost_answer_causes_no_error(client: Client, faults: dict[str, Fault], line: str) -> None:
    key = f"lock/lost/{line}"
    faults[line.format(key)] = lose_answer
    with client.lock(key, ttl=60, timeout=0) as lock:
        assert lock.fence == client.get(f"{key}/fence")
    assert client.get(key) is None


def test_a_release_with_an_unknown_outcome_can_be_repeated(client: Client, faults: dict[str, Fault]) -> None:
    def answer_too_late(request: httpx.Request, send: Send) -> httpx.Response:
        time.sleep(request.extensions["timeout"]["pool"])  # the rest of the deadline
        return lose_answer(request, send)

    lock = client.with_options(deadline=2).lock("lock/repeated", ttl=60)
    faults["DELETE /kv/lock/repeated"] = answer_too_late
    with pytest.raises(Unavailable):
        lock.release()
    with client.lock("lock/repeated", ttl=60, timeout=0):
        lock.release()


def test_a_number_that_was_drawn_after_the_expiry_is_not_used(client: Client, faults: dict[str, Fault]) -> None:
    successors: list[Lock] = []

    def pause(request: httpx.Request, send: Send) -> httpx.Response:
        successors.append(client.lock("lock/paused", ttl=60))
        return send(request)

    faults["PATCH /v1/lock/paused/fence"] = pause
    with pytest.raises(LockBusy):
        client.lock("lock/paused", ttl=1, timeout=0)
    successors[0].release()


def test_a_delayed_attempt_does_not_revive_an_expired_lock(client: Client, faults: dict[str, Fault]) -> None:
    delayed: list[Callable[[], httpx.Response]] = []

    def delay(request: httpx.Request, send: Send) -> httpx.Response:
        delayed.append(lambda: send(request))
        raise httpx.ReadTimeout("the node hangs")

    faults["PUT /kv/lock/delayed"] = delay
    first = client.lock("lock/delayed", ttl=2)
    client.lock("lock/delayed", ttl=60).release()
    assert b"Created" in delayed[0]().read()
    with pytest.raises(LockLost):
        first.renew()


def test_more_tasks_than_connections_take_turns(cluster: Cluster) -> None:
    fences: list[int] = []

    async def add(client: AsyncClient) -> None:
        async with client.lock("lock/tasks", ttl=60, timeout=60) as lock:
            await client.put("lock/tasks/count", await client.get("lock/tasks/count", 0) + 1)
            await lock.renew()
            fences.append(lock.fence)

    async def run() -> None:
        async with AsyncClient(cluster.endpoints) as client:
            await asyncio.gather(*(add(client) for _ in range(15)))
            assert await client.get("lock/tasks/count") == 15
            lock = await client.lock("lock/tasks", ttl=60, timeout=0)
            with pytest.raises(RuntimeError, match="acquired before"):
                await lock
            await lock.release()

    asyncio.run(run())
    assert fences == sorted(set(fences))


def test_the_numbers_rise_while_each_node_is_killed_in_turn(cluster: Cluster) -> None:
    events: list[int] = []
    stop: list[bool] = []

    def work() -> None:
        with Client(cluster.endpoints, deadline=30) as client:
            while not stop:
                with client.lock("lock/kills", ttl=30) as lock:
                    events.append(lock.fence)
                    lock.renew()
                    events.append(lock.fence)

    def progress() -> None:
        goal = len(events) + 20
        wait_until(lambda: len(events) >= goal or any(worker.done() for worker in workers))

    with ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(work) for _ in range(4)]
        try:
            for node in ("n1", "n2", "n3"):
                progress()
                cluster.control("kill", node)
                progress()
                cluster.control("start", node)
        finally:
            stop.append(True)
        for worker in workers:
            worker.result()
    assert events == sorted(2 * list(set(events)))


def test_a_huge_key_is_changed_by_its_fields_and_not_listed_as_absent(client: Client) -> None:
    for number in range(10):
        client.change_fields("lock/huge", set={f"f{number}": "x" * 900_000}, minimal=True)
    [listed] = client.records("lock/huge")
    assert (listed.huge, listed.values, listed.type) == (True, [], "map")
    with pytest.raises(QuorateError, match="part="):
        client.get("lock/huge")
    with client.mirror("lock/huge") as mirror, pytest.raises(QuorateError, match="huge_key"):
        mirror.get("lock/huge")
    assert client.renew("lock/huge", 60)
    assert client.delete("lock/huge")
