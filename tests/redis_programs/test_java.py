"""Spring Cloud Gateway and Redisson, which send scripts on several keys, and Lettuce's client-side cache."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from limiters import visit
from servers import HOST, cluster, free_port, is_open, process_id, run, running, wait_until

pytestmark = pytest.mark.full


def test_two_spring_cloud_gateways_admit_3_of_60_parallel_requests(ports: list[int], java: list[str]) -> None:
    """A gateway also admits a request whose script fails."""
    web = [free_port(), free_port()]
    command = [*java, f"-Dserver.address={HOST}", "example.Gateway"]
    for port, node in zip(web, ports, strict=False):
        command += [str(port), f"redis://{HOST}:{node}"]
    with running(command, web), ThreadPoolExecutor(12) as pool:
        for path in ("/ada", "/grace", "/edsger"):
            assert sum(pool.map(visit, web * 30, [path] * 60)) == 3, path


def test_redissons_lock(ports: list[int], java: list[str]) -> None:
    run([*java, "example.Locks"], "java", ports)


def test_the_listeners_of_redissons_map_cache_get_their_events(ports: list[int], java: list[str]) -> None:
    run([*java, "example.CacheEvents"], "java", ports)


def test_lettuces_cache_sees_the_changes_after_another_node_has_stopped(tmp_path: Path, java: list[str]) -> None:
    with cluster(tmp_path) as ports:
        environment = os.environ | {"SERVERS": ",".join(f"{HOST}:{port}" for port in ports)}
        command = [*java, "example.NearCache"]
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
            assert program.stdout
            assert b"cached\n" in program.stdout
            os.kill(process_id(ports[2]), signal.SIGTERM)
            wait_until(lambda: not is_open(ports[2]), "the node has stopped")
            program.communicate(timeout=120)
            assert program.returncode == 0
