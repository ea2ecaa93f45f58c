from celery import Celery

import workers

app = Celery("shop", broker=workers.URL, backend=workers.URL)
app.conf.update(
    result_backend_always_retry=True,
    # The defaults would restore the tasks of a broken connection only after an hour.
    broker_transport_options={"visibility_timeout": 20, "unacked_mutex_expire": 5},
)
square = app.task(name="square", autoretry_for=[RuntimeError], default_retry_delay=1)(workers.square)

if __name__ == "__main__":
    workers.produce(
        lambda number, delay: square.apply_async([number], countdown=delay or None).id,
        lambda job: app.AsyncResult(job).get(timeout=60),
    )
