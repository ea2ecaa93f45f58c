"""A DAG of two tasks. The second sends the result of the first to the test."""

import os
from typing import Any

import httpx
from airflow.sdk import dag, task


@task
def take(**context: Any) -> int:
    return int(context["dag_run"].conf["number"])


@task
def ship(number: Any) -> None:
    httpx.post(os.environ["RECEIVER"], json=number, timeout=60).raise_for_status()


@dag(is_paused_upon_creation=False)
def orders() -> None:
    ship(take())


orders()
