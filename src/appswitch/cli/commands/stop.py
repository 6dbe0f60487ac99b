"""`appswitch stop`: drains programs (no new connections), has them terminated, and waits until they exit."""

import time

from appswitch.cli import draining
from appswitch.cli.draining import Selection
from appswitch.cli.output.formatting import Row
from appswitch.cli.parsing.options import Command, Option, Values
from appswitch.linux.process import signalling
from appswitch.model.apps import app_tags
from appswitch.model.marks import DEFAULT_GRACE
from appswitch.model.serving.draining import MAX_DRAIN_TIME, SHOW, STOP, DrainRequest
from appswitch.model.states import STOPPING

_POLL_INTERVAL = 0.1


def main(values: Values) -> int:
    drain, timeout = values.seconds("--drain", 10.0, MAX_DRAIN_TIME), values.seconds("--timeout", 30.0, MAX_DRAIN_TIME)
    selection = Selection(values, STOP, seconds=drain, grace=timeout / 2 or DEFAULT_GRACE)
    rows, deadline = selection.execute(), time.monotonic() + drain + timeout
    outcome: list[Row] = []
    for host in dict.fromkeys(row["host"] for row in rows):
        outcome += _wait_for_exit(selection, [row for row in rows if row["host"] == host], deadline)
    for row in outcome:
        if row["state"] != "ended":
            label = app_tags.row_label(row)
            selection.add_problem(row["host"], f"{label} (program {row['program']}) has not exited: {_advice(row)}")
    return selection.report(outcome)


def _advice(row: Row) -> str:
    """Return why a program has not exited, or what to do about it."""
    if row["state"] != STOPPING:
        return "it was undrained"
    reason: str = row["reason"] or ""
    return reason if signalling.is_denial(reason) else "give it time, or kill it"


def _wait_for_exit(selection: Selection, rows: list[Row], deadline: float) -> list[Row]:
    """Poll one host until its programs in `rows` have exited or the deadline passes. Return their last states."""
    request, problem_count = DrainRequest(SHOW, programs=[row["program"] for row in rows]), len(selection.problems)
    while True:
        time.sleep(_POLL_INTERVAL)
        remaining = {row["program"]: row for row in selection.send(rows[0]["host"], request)}
        if len(selection.problems) > problem_count:
            return rows
        if time.monotonic() >= deadline or all(row["state"] != STOPPING for row in remaining.values()):
            return [remaining.get(row["program"], row | {"state": "ended"}) for row in rows]


COMMAND = Command(
    "stop",
    "[NAME] [OPTIONS]",
    "Drain programs, wait for their open connections, then send SIGTERM.",
    (
        Option("--drain", "TIME", "timeout for open connections to finish (default: 10s)"),
        Option("--timeout", "TIME", "timeout for the programs to exit after that (default: 30s)"),
        *draining.OPTIONS,
    ),
    main,
    """
A program's first process gets the signal first, and the others when their parents have exited. After half of
--timeout all get it, except a server's forked workers.

The switch continues if this command is interrupted; `appswitch undrain` cancels the stop. Nothing gets SIGKILL: the
exit code is 1 if a program remains. In a systemd unit:

    ExecStop=-appswitch stop --pid $MAINPID"""
    + draining.DETAILS,
    takes_args=True,
)
