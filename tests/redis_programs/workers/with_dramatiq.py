import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends.redis import RedisBackend
from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

import workers

# With the defaults, the messages of a dead worker return after a minute, and one command in 1000 looks for them.
# A timeout of the socket would stop the consumer of delayed messages for good.
# Dramatiq acknowledges a message even if its retry or its result has met a closed connection.
retry = Retry(ConstantBackoff(0.3), 3)
client = Redis.from_url(workers.URL, socket_timeout=None, retry=retry)
results = RedisBackend(client=Redis.from_url(workers.URL, retry=retry))
broker = RedisBroker(client=client, heartbeat_timeout=20_000, maintenance_chance=50_000)
broker.add_middleware(Results(backend=results, result_ttl=3_600_000))
dramatiq.set_broker(broker)
square = dramatiq.actor(store_results=True, min_backoff=1000, max_backoff=1000)(workers.square)

if __name__ == "__main__":
    workers.produce(
        lambda number, delay: square.send_with_options(args=(number,), delay=1000 * delay or None).message_id,
        lambda job: square.message(0).copy(message_id=job).get_result(block=True),
    )
