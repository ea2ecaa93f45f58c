"""Checks the manifests against the schemas of Kubernetes, and then does what Kubernetes would: runs the
containers with the environment, user, files and names that the manifests give them. What the README has
a user type is run as it stands there; `kubectl` is played by this program.

Each pod has an address of its own, 127.0.0.N, and is on a machine of its own, as far as a node can tell.
One thing differs: where the manifest says 0.0.0.0, a container listens on the address of its pod.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from pathlib import Path

import kubernetes_validate
import yaml

HERE = Path(__file__).resolve().parent
WORK = Path("/mnt")
VERSIONS = ("1.26", "1.31", "1.37")
USUAL_UMASK = 0o022
KEYS = 100
# The DNS of Kubernetes caches a name for this many seconds by default.
STALE_NAMES = 30
# Closing the store has no time limit, so the grace period must leave it this many seconds.
STORE_TIME = 20
IS_REAL_TIME = bool(os.environ.get("REAL_TIME"))
# Whatever proxy the machine has is not for pods.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# Puts a container together and becomes its program. Its root is read-only, as the manifest asks for.
CONTAINER = """
set -eu
root=$1 volume=$2 user=$3
shift 3
mount --bind "$root" "$root"
cd "$root"
mount --rbind /usr usr
mount --rbind /dev dev
mount --rbind /proc proc
mount --bind machine proc/sys/kernel/random/boot_id
mount --bind /mnt/hosts etc/hosts
mount --bind "$volume" var/lib/quorate
mount --bind /mnt/secrets secrets
mount -o remount,bind,ro secrets
mount -o remount,bind,ro "$root"
exec chroot --userspec="$user" --groups= "$root" "$@"
"""

# `kubectl` for scripts: hands its words to this program, and prints the answer.
KUBECTL = """#!/bin/sh
echo "$*" >/mnt/question
read -r code answer </mnt/answer
echo "$answer"
exit "$code"
"""


def ok(what):
    print("ok:", what)


def fail(what):
    # For the `kubectl` of a script, that script decides whether the test fails.
    if threading.current_thread() is threading.main_thread():
        for log in sorted(WORK.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
    sys.exit(f"FAILED: {what}")


def shell(line: str) -> int:
    """Runs a command of the user; gives its exit code."""
    with open(WORK / "user.log", "a") as log:
        env = os.environ | {"PATH": f"{WORK}:{os.environ['PATH']}"}
        return subprocess.run(["sh", "-euc", line], env=env, stdout=log, stderr=log).returncode


def manifests():
    """All resources that `kubectl apply -k` would send."""
    names = yaml.safe_load((HERE / "kustomization.yaml").read_text())["resources"]
    return [doc for name in names for doc in yaml.safe_load_all((HERE / name).read_text())]


class Pod:
    """One pod of the StatefulSet. Its container starts again when it ends, as the kubelet has it."""

    def __init__(self, number, address, spec):
        self.name, self.address, self.spec = f"quorate-{number}", address, spec
        self.container = spec["containers"][0]
        self.volume = WORK / "volumes" / f"data-{self.name}"
        self.root = WORK / "containers" / f"{self.name}-{address}"
        self.wanted = True
        self.ready_since: float | None = None
        self.make_volume()
        self.make_root()
        self.keeper = threading.Thread(target=self.keep, daemon=True)
        self.keeper.start()

    def make_volume(self):
        """As a new volume is: the root's, and open to the group `fsGroup`."""
        if not self.volume.exists():
            self.volume.mkdir(parents=True)
            (self.volume / "lost+found").mkdir(mode=0o700)
            os.chown(self.volume, 0, self.spec["securityContext"]["fsGroup"])
            self.volume.chmod(0o2775)

    def make_root(self):
        for folder in ("usr", "dev", "proc", "etc", "secrets", "var/lib/quorate"):
            (self.root / folder).mkdir(parents=True)
        for link in ("bin", "lib", "lib64"):
            (self.root / link).symlink_to(f"usr/{link}")
        (self.root / "etc/hosts").touch()
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (self.root / "machine").write_text(f"{uuid.uuid4()}\n")
        shutil.copy(WORK / "quorate", self.root / "quorate")

    def environment(self):
        """That of the image, and that of the manifest."""
        image = (HERE / "../../docker/Dockerfile").read_text()
        env = dict(pair.split("=") for pair in re.search(r"^ENV (.*)$", image, re.M)[1].split())
        fields = {"metadata.name": self.name, "metadata.labels['topology.kubernetes.io/zone']": ""}
        for var in self.container["env"]:
            if "value" in var:
                value = re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], var["value"])
            else:
                value = fields[var["valueFrom"]["fieldRef"]["fieldPath"]]
            env[var["name"]] = value.replace("0.0.0.0", self.address)
        # The commands in a container ask 127.0.0.1, which all pods share here.
        return env | {"QUORATE_ADMIN_ENDPOINTS": f"{self.address}:8081"}

    def keep(self):
        security = self.spec["securityContext"]
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        command = ["unshare", "--mount", "sh", "-c", CONTAINER, "container", self.root, self.volume, user]
        with open(WORK / f"{self.name}.log", "ab") as log:
            while self.wanted:
                self.process = subprocess.Popen(
                    [*command, "/quorate", *self.container["args"]],
                    env=self.environment() | {"PATH": os.environ["PATH"]}, stdout=log, stderr=log,
                )
                self.code = self.process.wait()
                time.sleep(0.2)

    def run(self, command):
        """`kubectl exec`; gives what the command prints."""
        security = self.spec["securityContext"]
        user = [f"--setuid={security['runAsUser']}", f"--setgid={security['runAsGroup']}"]
        inside = ["nsenter", f"--target={self.process.pid}", "--mount", "--root", *user]
        inside += ["env", f"--chdir={self.container.get('workingDir', '/')}", "PATH=/:/usr/bin"]
        with open(WORK / "user.log", "a") as log:
            done = subprocess.run(
                [*inside, *command],
                env=self.environment(), text=True, stdout=subprocess.PIPE, stderr=log,
            )
        if done.returncode:
            fail(shlex.join(command))
        return done.stdout

    def is_ready(self):
        path = self.container["readinessProbe"]["httpGet"]["path"]
        try:
            return HTTP.open(f"http://{self.address}:8080{path}", timeout=2).status == 200
        except OSError:
            return False

    def is_available(self, min_ready: int) -> bool:
        """Whether it has been ready for `minReadySeconds`."""
        self.ready_since = (self.ready_since or time.monotonic()) if self.is_ready() else None
        return self.ready_since is not None and time.monotonic() - self.ready_since >= min_ready

    def delete(self):
        """Ends the pod within its grace period, which includes the time of its hook."""
        self.wanted = False
        end = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        if self.is_ready():
            self.run_hook()
        self.terminate()
        self.await_exit(end)

    def run_hook(self) -> None:
        """Unlike in Kubernetes, a hook that fails is an error."""
        self.run(self.container["lifecycle"]["preStop"]["exec"]["command"])

    def terminate(self) -> None:
        """Sends SIGTERM. The container does not start again."""
        self.wanted = False
        self.process.terminate()

    def await_exit(self, end: float) -> None:
        """Fails unless the node exits cleanly by this time."""
        self.keeper.join(end - time.monotonic())
        # Once its node has left, a container ends at each start, and says why.
        has_left = (self.volume / "data/left").exists()
        if self.keeper.is_alive() or self.code != 0 and not has_left:
            fail(f"{self.name} did not end in good order")

    def crash(self):
        """The machine of the pod is gone."""
        self.wanted = False
        self.process.kill()
        self.keeper.join()


class Kubernetes:
    """What `kubectl` does, as far as the README needs it."""

    def __init__(self):
        stateful_set = next(doc for doc in manifests() if doc["kind"] == "StatefulSet")
        self.service = stateful_set["spec"]["serviceName"]
        self.spec = stateful_set["spec"]["template"]["spec"]
        self.min_ready = stateful_set["spec"]["minReadySeconds"] if IS_REAL_TIME else 0
        # The seconds after which `kubectl wait` gives up.
        self.patience = 60 + self.min_ready
        self.pods = []
        self.names: dict[str, str] = {}
        self.addresses = 10
        self.released: Path | None = None
        self.umask = USUAL_UMASK

    def start_pod(self, number):
        self.addresses += 1
        pod = Pod(number, f"127.0.0.{self.addresses}", self.spec)
        is_stale = IS_REAL_TIME and number < len(self.pods)
        self.pods[number:number + 1] = [pod]
        if is_stale:
            threading.Timer(STALE_NAMES, self.publish, [pod]).start()
        else:
            self.publish(pod)

    def publish(self, pod: Pod) -> None:
        """Lets the name of the pod resolve to its address."""
        self.names[pod.name] = pod.address
        names = "".join(f"{at} {name}.{self.service}\n" for name, at in self.names.items())
        (WORK / "hosts").write_text(f"127.0.0.1 localhost\n{names}")

    def scale(self, replicas):
        for number in range(len(self.pods), replicas):
            self.start_pod(number)
        for pod in self.pods[replicas:]:
            pod.delete()
        del self.pods[replicas:]

    def wait(self, available: int) -> None:
        end = time.monotonic() + self.patience
        while sum(pod.is_available(self.min_ready) for pod in self.pods) != available:
            if time.monotonic() > end:
                fail(f"{available} pods are not available within {self.patience} s")
            time.sleep(0.1)

    def serve_scripts(self) -> None:
        """Answers the `kubectl` that scripts call."""
        while True:
            words = (WORK / "question").read_text().split()
            try:
                answer = f"0 {self.kubectl(*words) or ''}"
            except SystemExit as why:
                answer = f"1 {why}"
            (WORK / "answer").write_text(f"{answer}\n")

    def kubectl(self, *words):
        match words:
            case ["create", "secret", "generic", "quorate", "--from-file=secrets"]:
                group = self.spec["securityContext"]["fsGroup"]
                (WORK / "secrets").mkdir()
                for file in Path("secrets").iterdir():
                    secret = Path(shutil.copy(file, WORK / "secrets"))
                    secret.chmod(0o440)
                    os.chown(secret, 0, group)
            case ["apply", "-k", "."]:
                self.scale(len(self.pods) or 1)
            case ["scale", "statefulset/quorate", replicas]:
                self.scale(int(replicas.removeprefix("--replicas=")))
            case ["get", "statefulset/quorate", "-o", "jsonpath={.spec.replicas}"]:
                return len(self.pods)
            case ["get", "pod", name, "-o", "name"]:
                return next(f"pod/{pod.name}" for pod in self.pods if pod.name == name)
            case ["wait", "statefulset/quorate", condition, "--timeout=15m"]:
                self.wait(int(condition.removeprefix("--for=jsonpath={.status.availableReplicas}=")))
            case ["exec", "-it", *rest]:
                return self.kubectl("exec", *rest)
            case [*command, ">", file]:
                Path(file).write_text(self.kubectl(*command))
                Path(file).chmod(0o666 & ~self.umask)
            case ["exec", pod, "--", *_]:
                pod = next(it for it in self.pods if it.name == pod)
                return pod.run(words[3:])
            case ["delete", "pvc", claim]:
                shutil.rmtree(WORK / "volumes" / claim)
            case ["delete", "pvc", claim, "--wait=false"]:
                self.released = WORK / "volumes" / claim
            case ["delete", "pod", name]:
                number = int(name.removeprefix("quorate-"))
                self.pods[number].delete()
                if self.released:
                    shutil.rmtree(self.released)
                    self.released = None
                self.start_pod(number)
            case _:
                fail(f"this test does not know: kubectl {shlex.join(words)}")

    def follow(self, heading):
        """Runs the commands below a heading of the README, as in a new shell. They must create only private files."""
        self.umask = USUAL_UMASK
        before = set(Path().rglob("*"))
        text = (HERE / "README.md").read_text()
        for line in re.search(rf"^## {heading}$.*?^```sh$(.*?)^```$", text, re.M | re.S)[1].split("\n"):
            if line.startswith("kubectl "):
                self.kubectl(*shlex.split(line)[1:])
            elif line.startswith("umask "):
                self.umask = int(line.removeprefix("umask "), 8)
            elif shell(f"umask {self.umask:o}; {line}"):
                fail(line)
        for file in set(Path().rglob("*")) - before:
            if file.stat().st_mode & 0o077:
                fail(f"other users can read {file}")

    def members(self):
        rows = json.loads(self.kubectl("exec", "quorate-0", "--", "quorate", "members", "-o", "json"))
        return {row["name"]: row["state"] for row in rows}


class Client:
    """A program that uses the Service, and remembers what was acknowledged."""

    def __init__(self, kubernetes):
        self.kubernetes = kubernetes
        self.headers = {"authorization": f"Bearer {Path('shop-token').read_text().strip()}"}
        self.asked = 0
        self.acknowledged = []

    def ask(self, method, key, body=None):
        pods = [pod for pod in self.kubernetes.pods if pod.is_ready()]
        url = f"http://{pods[key % len(pods)].address}:8080/kv/key-{key}"
        request = urllib.request.Request(url, body, self.headers, method=method)
        return HTTP.open(request, timeout=10).read()

    def write(self):
        self.asked += 1
        try:
            self.ask("PUT", self.asked, b"value %d" % self.asked)
            self.acknowledged.append(self.asked)
        except OSError as why:
            print(f"key-{self.asked}: {why}", file=sys.stderr)

    def write_during(self, change, *args):
        """Writes until the change is made."""
        is_made = threading.Event()

        def write():
            while not is_made.wait(0.05):
                self.write()

        writer = threading.Thread(target=write)
        writer.start()
        try:
            change(*args)
        finally:
            is_made.set()
            writer.join()

    def check(self, what):
        for key in self.acknowledged:
            if self.ask("GET", key) != b"value %d" % key:
                fail(f"{what}: key-{key} has another value")
        ok(f"{what}: all {len(self.acknowledged)} values are there")


def check_schemas():
    for doc in manifests():
        for version in VERSIONS:
            kubernetes_validate.validate(doc, version, strict=True)
        ok(f"{doc['kind']} {doc['metadata']['name']} is valid for Kubernetes {', '.join(VERSIONS)}")


def check_settings() -> None:
    """The settings that only a control plane acts on."""
    spec = next(doc for doc in manifests() if doc["kind"] == "StatefulSet")["spec"]
    if spec.get("minReadySeconds", 0) <= STALE_NAMES:
        fail("a pod counts as available while its name may be stale")
    if spec.get("updateStrategy", {}).get("type") != "OnDelete":
        fail("Kubernetes restarts pods by itself, even while another one is down")
    spread = spec["template"]["spec"]["topologySpreadConstraints"]
    if any(rule.get("nodeTaintsPolicy") != "Honor" for rule in spread):
        fail("pods are spread over machines that cannot run them")
    ok("updates wait for names and for pods, and tainted machines do not count")


def time_limit(file: str, name: str) -> float:
    """The seconds of a constant in a Rust file of the project."""
    source = (HERE / "../.." / file).read_text()
    found = re.search(rf"const {name}: \w+ = (?:Duration::from_(secs|millis)\()?(\d+)\)?;", source)
    if not found:
        fail(f"{file} has no time limit {name}")
    return int(found[2]) / (1000 if found[1] == "millis" else 1)


def check_grace_period() -> None:
    """Adds up the longest time of each step of a stop, as the README's table does."""
    spec = next(doc for doc in manifests() if doc["kind"] == "StatefulSet")["spec"]["template"]["spec"]
    container = spec["containers"][0]
    hook = container["lifecycle"]["preStop"]["exec"]["command"]
    flags = dict(word.split("=") for word in hook if "=" in word)
    closing = [
        ("src/node/machine.rs", "ACCEPT_TIME"),
        ("src/actors/channels/hub.rs", "CLOSING_TIME"),
        ("src/node/stopping.rs", "CLIENTS_TIME"),
        ("src/actors/replication/last_uses.rs", "LEAVING_TIME"),
        ("src/node/machine.rs", "DRAIN_TIME"),
    ]
    steps = [
        # The last request may begin one pause after the end of the wait.
        float(flags["--wait"]) + time_limit("src/cli/health.rs", "ASK_EVERY") + float(flags["--timeout"]),
        next(float(var["value"]) for var in container["env"] if var["name"] == "QUORATE_DRAIN_DELAY"),
        time_limit("src/actors/shard/handle.rs", "HAND_OVER_TIME"),
        sum(time_limit(file, name) for file, name in closing),
    ]
    grace = spec["terminationGracePeriodSeconds"]
    if sum(steps) + STORE_TIME > grace:
        fail(f"a stop may take {sum(steps):g} s, and {STORE_TIME} s for the store, but the grace period is {grace} s")
    expected = [f"{step:g}" for step in steps]
    if re.findall(r"\| ([\d.]+) s \|$", (HERE / "README.md").read_text(), re.M) != expected:
        fail(f"the README's table of a stop should have these seconds: {expected}")
    ok(f"the slowest stop takes {sum(steps):g} s of the grace period of {grace} s")


def check_redis(kubernetes: Kubernetes) -> None:
    """Counts at each pod, at the port to which the Service sends Redis clients."""
    service = next(doc for doc in manifests() if doc["kind"] == "Service" and doc["metadata"]["name"] == "quorate")
    target = next(port["targetPort"] for port in service["spec"]["ports"] if port["port"] == 6379)
    token = ["--user", "shop", "--pass", Path("shop-token").read_text().strip(), "--no-auth-warning"]
    for count, pod in enumerate(kubernetes.pods, 1):
        port = next(port["containerPort"] for port in pod.container["ports"] if port["name"] == target)
        for shown, expected in (([], "NOAUTH"), (token, str(count))):
            command = ["redis-cli", "-h", pod.address, "-p", str(port), *shown, "incr", "visits"]
            answer = subprocess.run(command, text=True, capture_output=True).stdout
            if answer.split()[:1] != [expected]:
                fail(f"{pod.name} answers a Redis client {answer!r}, not {expected}")
    if shell("kubectl exec quorate-0 -- quorate shards"):
        fail("the pods have no shard")
    ok("Redis clients count at every pod, with a token only")


def check_backup() -> None:
    """Runs the backup command that the README names."""
    command = re.search(r"`(quorate backup [^`]*)`", (HERE / "README.md").read_text())[1]
    # The command runs where the pods' names resolve.
    if shell(f"unshare --mount sh -euc 'mount --bind {WORK}/hosts /etc/hosts; {command}'"):
        fail(command)
    ok("the README's token takes a backup")


def check_update(kubernetes: Kubernetes, client: Client) -> None:
    before = set(kubernetes.pods)
    client.write_during(kubernetes.follow, "Update")
    if before & set(kubernetes.pods):
        fail("the update has left out a pod")
    if len(client.acknowledged) != client.asked:
        fail(f"{client.asked - len(client.acknowledged)} of {client.asked} writes have failed")
    client.check("all pods are updated while clients write")

    before = set(kubernetes.pods)
    kubernetes.pods[0].crash()
    patience, kubernetes.patience = kubernetes.patience, 1
    if shell("./restart.sh") == 0 or before != set(kubernetes.pods):
        fail("an update goes on while a pod is down")
    kubernetes.patience = patience
    ok("an update restarts no pod while another one is down")


def check_two_at_once(kubernetes: Kubernetes, client: Client) -> None:
    """Deletes two pods of three together, with the consequences that the README describes."""
    last, *deleted = kubernetes.pods
    end = time.monotonic() + kubernetes.spec["terminationGracePeriodSeconds"]
    for pod in deleted:
        pod.run_hook()
    for pod in deleted:
        pod.terminate()
    for pod in deleted:
        pod.await_exit(end)
    while last.is_ready():
        if time.monotonic() > end:
            fail(f"{last.name} stays ready without a quorum")
        time.sleep(0.1)
    kubernetes.start_pod(1)
    kubernetes.start_pod(2)
    kubernetes.wait(3)
    client.check("two pods pass their hooks together, stop, and come back")


def open_site_listeners(kubernetes: Kubernetes) -> None:
    """Adds the README's settings for sites to the pods that start from now on. Each pod advertises itself."""
    lines = (HERE / "README.md").read_text().split("```yaml")[1].split("```")[0]
    kubernetes.spec["containers"][0]["env"] += yaml.safe_load(lines.replace("192.0.2.1", "0.0.0.0"))
    (WORK / "secrets/site-secret").write_text(os.urandom(32).hex())


def check_rejoin(kubernetes: Kubernetes, client: Client) -> None:
    """Another site, of one node, forgets the pods. They rejoin it, and save a write that it lacks."""
    there, here = "127.0.0.1:8084", f"{kubernetes.pods[0].address}:8084"
    in_pod = "kubectl exec quorate-0 -- quorate site"
    if shell(f"""
        quorate server --name other --site-listen {there} --site-secret-file {WORK}/secrets/site-secret &
        until quorate health; do sleep 0.2; done
        {in_pod} create pods --share key-
        {in_pod} add other {there}
        quorate site join other {here} --wait
        quorate site forget pods --yes
    """):
        fail("the pods do not link to another site")
    client.write()
    unsent = f"key-{client.acknowledged.pop()}"
    if shell(f"quorate site add pods {here}"):
        fail("the other site does not take the pods back")
    kubernetes.follow("Sites")
    saved = [json.loads(line)["key"] for line in Path("unsent.jsonl").read_text().splitlines()]
    if saved != [unsent]:
        fail(f"the rejoin has saved {saved}, not {unsent}")
    client.check("the site rejoins, and saves what it had not sent")


def main(binary):
    check_schemas()
    check_settings()
    check_grace_period()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", WORK], check=True)
    shutil.copy(binary, WORK / "quorate")
    (WORK / "hosts").touch()
    (WORK / "user").mkdir()
    os.chdir(WORK / "user")
    shutil.copy(HERE / "restart.sh", ".")
    (WORK / "kubectl").write_text(KUBECTL)
    (WORK / "kubectl").chmod(0o755)
    os.mkfifo(WORK / "question")
    os.mkfifo(WORK / "answer")

    kubernetes = Kubernetes()
    threading.Thread(target=kubernetes.serve_scripts, daemon=True).start()
    kubernetes.follow("Start")
    if kubernetes.members() != dict.fromkeys(("quorate-0", "quorate-1", "quorate-2"), "READY"):
        fail(f"the members are {kubernetes.members()}")
    ok("three pods found a cluster")
    client = Client(kubernetes)
    for _ in range(KEYS):
        client.write()
    if len(client.acknowledged) != KEYS:
        fail("the cluster refuses writes")
    client.check("the cluster takes requests")
    check_redis(kubernetes)
    check_backup()

    open_site_listeners(kubernetes)
    check_update(kubernetes, client)
    kubernetes.start_pod(0)
    kubernetes.wait(3)
    client.check("a pod comes back after its machine was lost")
    check_two_at_once(kubernetes, client)
    kubernetes.follow("A volume is lost")
    client.check("a pod with a new volume gets its data from the others")

    kubernetes.follow("More nodes")
    if kubernetes.members().get("quorate-3") != "READY":
        fail(f"the members are {kubernetes.members()}")
    client.check("a fourth node joins")
    client.write_during(kubernetes.follow, "Fewer nodes")
    if len(kubernetes.members()) != 3:
        fail(f"the members are {kubernetes.members()}")
    client.check("it leaves while clients write")
    check_rejoin(kubernetes, client)


main(Path(sys.argv[1]))
