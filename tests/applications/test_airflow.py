"""Airflow's Celery executor keeps its queue and its results in the store."""

from pathlib import Path

import httpx

from jobs import Jobs
from programs import Programs, variables
from servers import HOST, free_port
from store import Store

RUNS = "/api/v2/dags/orders/dagRuns"


def start(programs: Programs, store: Store, receiver: str) -> httpx.Client:
    port = free_port()
    database = f"postgresql+psycopg://postgres@{HOST}:{programs.start_postgres()}/postgres"
    programs.environment |= variables("Airflow", store.port) | {
        "AIRFLOW__API__BASE_URL": f"http://{HOST}:{port}",
        "AIRFLOW__API_AUTH__JWT_SECRET": "only-for-tests" * 5,
        "AIRFLOW__CORE__DAGS_FOLDER": str(Path(__file__).parent / "dags"),
        "AIRFLOW__CORE__HOSTNAME_CALLABLE": "socket.gethostname",
        "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
        "AIRFLOW__CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS": "true",
        "AIRFLOW__DATABASE__SQL_ALCHEMY_CONN": database,
        "AIRFLOW__SCHEDULER__TASK_QUEUED_TIMEOUT": "120",
        "AIRFLOW__SCHEDULER__TASK_QUEUED_TIMEOUT_CHECK_INTERVAL": "10",
        "RECEIVER": receiver,
    }
    programs.run("airflow db migrate")
    programs.run("airflow dags reserialize")
    programs.start("api", f"airflow api-server --host {HOST} --port {port}", port)
    programs.start("scheduler", "airflow scheduler --skip-serve-logs")
    programs.start("worker", "airflow celery worker --skip-serve-logs --concurrency 2")
    api = programs.client(port)
    api.headers["Authorization"] = f"Bearer {api.get('/auth/token').raise_for_status().json()['access_token']}"
    return api


def test_each_run_of_a_dag_succeeds(server: str, programs: Programs) -> None:
    store = Store(server, programs, "default")
    jobs = Jobs(programs, int)
    api = start(programs, store, jobs.url)

    def add(number: int) -> None:
        api.post(RUNS, json={"logical_date": None, "conf": {"number": number}}).raise_for_status()

    def count(path: str, **filters: str | list[str]) -> int:
        return int(api.get(path, params=filters).raise_for_status().json()["total_entries"])

    jobs.run_through_kills(store, add, step=5)
    programs.wait_until(lambda: count(RUNS, state=["success", "failed"]) == jobs.added, "all runs have ended")
    assert count(RUNS, state="success") == jobs.added
    # Airflow sends a lost task again, which would hide the loss. Each kill can break the write that notes one pop.
    assert count("/api/v2/eventLogs", event="stuck in queued reschedule") <= (2 if store.nodes else 0)
    with store.client(1) as results:
        assert results.dbsize() >= 2 * jobs.added
    jobs.check(store)
