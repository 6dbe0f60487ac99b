"""What the commands that ask a switch share."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

from appswitch.cli import which_switch
from appswitch.cli.options import Values
from appswitch.control import client, last_failure, paths
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest

T = TypeVar("T")

_TRIES = 3


def switch(values: Values, *, own: bool = False) -> client.Connection:
    """The switch that a command is about; `own`: never root's, unless it is named. SwitchError when none is up."""
    uid, option = os.geteuid(), values.one("--run-dir")
    home = client.home(option, os.environ, uid)
    found = client.connect(home, uid=uid) if own else client.find(option, os.environ, uid)
    if found is None:
        last = f"; the previous switch's log is {home.last_log}" if os.path.exists(home.last_log) else ""
        if reason := last_failure.read(home):
            last = f"; the previous switch stopped because {reason}{last}"
        if home == paths.own(os.environ, uid) and (other := which_switch.barred(uid)):
            last += f"; {other}"
        raise SwitchError(
            f"no switch is up in {home}: start one with `appswitch up`, or a program with `appswitch run`{last}"
        )
    return found


def ask(values: Values, request: ControlRequest) -> Any:
    """The result of one query; asked again when the supervisor dies over it."""
    return _again(values, lambda connection: connection.request(request)["result"])


def ask_for_json(values: Values, request: ControlRequest) -> str:
    """The same as JSON with an indent of two, as the switch wrote it."""
    return _again(values, lambda connection: connection.document(request))


def _again(values: Values, ask: Callable[[client.Connection], T]) -> T:
    for _ in range(_TRIES):
        try:
            with switch(values) as connection:
                return ask(connection)
        except client.Ended as error:
            ended = error
    raise ended
