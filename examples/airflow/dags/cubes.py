"""A workflow that spreads four tasks over the workers, and adds up their results."""

import time

from airflow.sdk import dag, task


@task
def cube(number):
    time.sleep(2)  # stands for real work
    print(f"The result is {number**3}.")
    return number**3


@task
def total(results):
    print(f"The result is {sum(results)}.")


@dag(is_paused_upon_creation=False)
def cubes():
    total([cube.override(task_id=f"cube_{number}")(number) for number in range(1, 5)])


cubes()
