from celery import Celery, current_task
from celery.exceptions import Ignore

import workers

app = Celery("shop", broker=workers.URL, backend=workers.URL)
app.conf.update(
    result_backend_always_retry=True,
    # The defaults would restore the tasks of a broken connection only after an hour.
    broker_transport_options={"visibility_timeout": 20, "unacked_mutex_expire": 5},
)


def square_or_retry(number: int) -> int:
    """Store no state for a retry. After a broken connection, Celery repeats that write over the later result."""
    if current_task.request.delivery_info["redelivered"]:
        with (workers.JOBS / "restored").open("a") as restored:
            restored.write(f"{number}\n")
    try:
        return workers.square(number)
    except RuntimeError as error:
        current_task.retry(exc=error, countdown=1, throw=False)
        raise Ignore from error


square = app.task(name="square")(square_or_retry)

if __name__ == "__main__":
    workers.produce(
        lambda number, delay: square.apply_async([number], countdown=delay or None).id,
        lambda job: app.AsyncResult(job).get(timeout=60),
    )
