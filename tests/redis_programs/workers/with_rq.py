from datetime import timedelta

from redis import Redis
from rq import Queue, Retry
from rq.job import Job

import workers

queue = Queue(connection=Redis.from_url(workers.URL))


def add(number: int, delay: int) -> str:
    retry = Retry(max=5, interval=1)
    if delay:
        return queue.enqueue_in(timedelta(seconds=delay), workers.square, number, retry=retry, result_ttl=3600).id
    return queue.enqueue(workers.square, number, retry=retry, result_ttl=3600).id


workers.produce(add, lambda job: Job.fetch(job, queue.connection).return_value())
