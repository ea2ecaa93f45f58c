"""n8n in queue mode passes executions to its worker through Bull, and keeps its cache in the store."""

from concurrent.futures import Future, ThreadPoolExecutor

import httpx

from jobs import MOST_UNFINISHED, Jobs
from programs import Programs, variables
from servers import HOST, free_port
from store import Store

# Most of these would contact other hosts.
OFF = """N8N_DIAGNOSTICS_ENABLED N8N_VERSION_NOTIFICATIONS_ENABLED N8N_TEMPLATES_ENABLED N8N_COMMUNITY_PACKAGES_ENABLED
    N8N_LICENSE_AUTO_RENEW_ENABLED N8N_DYNAMIC_BANNERS_ENABLED N8N_SECURE_COOKIE"""


def start(programs: Programs, store: Store) -> httpx.Client:
    port = free_port()
    programs.environment |= variables("n8n", store.port) | dict.fromkeys(OFF.split(), "false")
    programs.environment |= {
        "DB_TYPE": "postgresdb",
        "DB_POSTGRESDB_HOST": HOST,
        "DB_POSTGRESDB_PORT": str(programs.start_postgres()),
        "DB_POSTGRESDB_DATABASE": "postgres",
        # This module downloads a catalogue.
        "N8N_DISABLED_MODULES": "mcp-registry",
        "N8N_ENCRYPTION_KEY": "only-for-tests",
        "N8N_LISTEN_ADDRESS": HOST,
        "N8N_PORT": str(port),
        "N8N_RUNNERS_BROKER_PORT": str(free_port()),
    }
    programs.start("main", "n8n start", port)
    api = programs.client(port)
    programs.wait_until(lambda: api.get("/healthz/readiness").is_success, "n8n is ready")
    programs.environment["N8N_RUNNERS_BROKER_PORT"] = str(free_port())
    programs.start("worker", "n8n worker --concurrency 2")
    return api


def publish_workflow(api: httpx.Client, receiver: str) -> None:
    """Publish a workflow that passes each request for /webhook/order on to the receiver, and then answers it."""
    owner = {"email": "ada@example.org", "firstName": "Ada", "lastName": "Lovelace", "password": "Only-4-tests"}
    api.post("/rest/owner/setup", json=owner).raise_for_status()
    send = {"method": "POST", "url": receiver, "sendBody": True, "specifyBody": "json", "jsonBody": "={{ $json.body }}"}
    steps = [
        ("webhook", 2, {"httpMethod": "POST", "path": "order", "responseMode": "lastNode"}),
        ("httpRequest", 4.2, send),
    ]
    nodes = [
        {"name": name, "type": f"n8n-nodes-base.{name}", "typeVersion": version, "position": [0, 0], "parameters": it}
        for name, version, it in steps
    ]
    connections = {"webhook": {"main": [[{"node": "httpRequest", "type": "main", "index": 0}]]}}
    created = api.post("/rest/workflows", json={"name": "orders", "nodes": nodes, "connections": connections})
    workflow = created.raise_for_status().json()["data"]
    version = {"versionId": workflow["versionId"]}
    api.post(f"/rest/workflows/{workflow['id']}/activate", json=version).raise_for_status()


def test_each_request_runs_its_workflow(server: str, programs: Programs) -> None:
    store = Store(server, programs, "bull:jobs:wait")
    api = start(programs, store)
    jobs = Jobs(programs, lambda order: int(order["number"]))
    publish_workflow(api, jobs.url)

    callers = ThreadPoolExecutor(100)
    programs.stack.callback(callers.shutdown, wait=False, cancel_futures=True)
    calls: list[Future[httpx.Response]] = []

    def add(number: int) -> None:
        calls.append(callers.submit(api.post, "/webhook/order", json={"number": number}))

    jobs.run_through_kills(store, add, step=30)
    programs.wait_until(lambda: all(call.done() for call in calls), "each caller has its answer")
    assert {number for number, call in enumerate(calls) if not call.result().is_success} == jobs.missing()
    with store.client() as client:
        assert client.keys("n8n:cache:*")
    # If a reply is lost, Bull adds a job again, or fails a fetched one as stalled. The worker fetches two at a time.
    jobs.check(store, may_lose=2, may_double=MOST_UNFINISHED)
