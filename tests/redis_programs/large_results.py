"""A worker of Celery whose tasks and results have megabytes."""

import os

from celery import Celery

app = Celery("reports", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


def halve(text: str) -> str:
    return text[: len(text) // 2]


app.task(name="halve")(halve)
