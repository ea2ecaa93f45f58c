"""redis-py as a client of failover.py: in Sentinel mode, or through the balancer whose port is the argument."""

import os
import sys
import time
from typing import Any

import redis

options: dict[str, Any] = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5}
if "TOKEN" in os.environ:
    options |= {"password": os.environ["TOKEN"], "ssl": True, "ssl_ca_certs": os.environ["CA_FILE"]}
nodes = [(host, int(port)) for host, port in (it.split(":") for it in os.environ["SERVERS"].split(","))]
client: Any
if sys.argv[1:]:
    client = redis.Redis("127.0.0.1", int(sys.argv[1]), **options)
else:
    client = redis.Sentinel(nodes, sentinel_kwargs=options, **options).master_for("mymaster")

for _ in sys.stdin:
    while True:
        try:
            client.incr("redis-py")
            print(client.info("server")["tcp_port"], flush=True)
            break
        except redis.RedisError:
            time.sleep(0.05)
