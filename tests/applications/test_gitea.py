"""Gitea keeps its queues, its cache, its sessions and its locks in the store."""

import time

from jobs import Jobs
from programs import UNPRIVILEGED, Programs, settings
from servers import HOST, free_port
from store import Store

QUEUE = "webhook_sender_queue"
# Far more than the 15 s after which a popped element returns.
LATE_SECONDS = 60
PASSWORD = "only-for-tests"
REPOSITORY = "/api/v1/repos/ada/shop"


def start(programs: Programs, store: Store) -> int:
    port = free_port()
    (programs.home / "app.ini").write_text(f"""
[server]
HTTP_ADDR = {HOST}
HTTP_PORT = {port}
ROOT_URL = http://{HOST}:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = postgres
HOST = {HOST}:{programs.start_postgres()}
NAME = postgres
USER = postgres
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[webhook]
ALLOWED_HOST_LIST = loopback
[cron.update_checker]
ENABLED = false
{settings("Gitea", "ini", store.port)}""")
    # Gitea adds its secrets to the file.
    (programs.home / "app.ini").chmod(0o666)
    gitea = f"gitea --work-path {programs.home} --config {programs.home}/app.ini"
    programs.run(f"{gitea} migrate", **UNPRIVILEGED)
    user = f"--username ada --password {PASSWORD} --email ada@example.org --must-change-password=false"
    programs.run(f"{gitea} admin user create {user}", **UNPRIVILEGED)
    programs.start("gitea", f"{gitea} web", port, **UNPRIVILEGED)
    return port


def test_each_push_gets_its_webhook(server: str, programs: Programs) -> None:
    store = Store(server, programs, QUEUE)
    port = start(programs, store)
    api = programs.client(port, auth=("ada", PASSWORD))
    browser = programs.client(port)
    jobs = Jobs(programs, lambda push: int(push["head_commit"]["message"]))

    def post(path: str, **body: object) -> None:
        api.post(path, json=body).raise_for_status()

    post("/api/v1/user/repos", name="shop", private=True)
    hook = {"url": jobs.url, "content_type": "json"}
    post(f"{REPOSITORY}/hooks", type="gitea", active=True, events=["push"], config=hook)
    assert browser.post("/user/login", data={"user_name": "ada", "password": PASSWORD}).is_redirect
    programs.run("git init --quiet --initial-branch main clone")
    git = "git -C clone -c user.name=Ada -c user.email=ada@example.org"
    remote = browser.base_url.copy_with(username="ada", password=PASSWORD, path="/ada/shop.git")

    def add(number: int) -> None:
        programs.run(f"{git} commit --quiet --allow-empty --message {number}")
        programs.run(f"{git} push --quiet {remote} main")
        # An edit of the wiki takes a global lock. A private page needs the session, and counts commits in the cache.
        post(f"{REPOSITORY}/wiki/new", title=f"Page{number}", content_base64="dGVh")
        assert browser.get("/ada/shop").status_code == 200

    jobs.run_through_kills(store, add, step=5)
    deadline = time.monotonic() + LATE_SECONDS
    programs.wait_until(lambda: not jobs.missing() or time.monotonic() > deadline, "the webhooks have arrived")
    with store.client() as queues, store.client(1) as cache, store.client(2) as sessions:
        # If the reply to its SADD is lost, Gitea sends no RPUSH. The webhook is then in the set, and not in the list.
        assert not queues.exists(QUEUE)
        assert len(jobs.missing()) <= queues.scard(f"{QUEUE}_unique")
        assert cache.dbsize()
        assert sessions.exists(browser.cookies["i_like_gitea"])
        assert queues.set("gitea:globallock:wiki_working_1", "the test", nx=True, ex=2)
        post(f"{REPOSITORY}/wiki/new", title="Last", content_base64="dGVh")
        assert not queues.exists("gitea:globallock:wiki_working_1"), "Gitea has not waited for the lock"
    # The last pops of a killed node return, and a push that is handled twice gets two webhooks.
    jobs.check(store, may_lose=1, may_double=3)
