"""Waits until the processes of a new or upgraded switch serve, so that `appswitch up` succeeds only if they do."""

import time

from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetHealth
from appswitch.model import switch_health

#: Seconds for the processes to serve, and between checks of that.
_SERVING_TIMEOUT = 20.0
_POLL_INTERVAL = 0.05


def await_processes(run_dir: RunDir, only: str | None = None) -> list[str]:
    """Wait until every process serves, or `only` the one with that role if it should run.

    Return the causes if one keeps exiting or the wait times out, and otherwise an empty list.
    """
    deadline = time.monotonic() + _SERVING_TIMEOUT
    while True:
        health = client.request(run_dir, GetHealth())["result"]
        waiting = [role for role, state in health["processes"].items() if state != switch_health.SERVING]
        if only is not None:
            waiting = [role for role in waiting if role == only]
        if not waiting:
            return []
        problems = [problem for problem in health["problems"] if problem["kind"] in switch_health.PROCESS_KINDS]
        if time.monotonic() > deadline or any(problem["kind"] == switch_health.CRASHING for problem in problems):
            return [problem["text"] for problem in problems] or [f"{waiting[0]} is starting: see `appswitch status`"]
        time.sleep(_POLL_INTERVAL)
