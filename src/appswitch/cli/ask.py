"""Helpers with which commands connect to the switch (the per-host daemon) and query it over its control socket."""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from appswitch.cli import which_switch
from appswitch.cli.parsing.options import Values
from appswitch.control import client, last_failure, paths, sandbox_socket
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest, GetRelease
lazy from appswitch.control import silence

_MAX_ATTEMPTS = 3
#: Seconds after which `check_answering` gives up on a supervisor.
_SILENCE_TIMEOUT = 8.0
_START_ADVICE = "start one with `appswitch up`, or a program with `appswitch run`"


def connect_switch(values: Values, *, own: bool = False, advice: str = _START_ADVICE) -> client.ControlConnection:
    """Connect to the selected switch. With `own`, never fall back to root's.

    Raises SwitchError, with this advice, if none is up.
    """
    if sandbox_socket.is_inside(os.environ):
        return client.connect_restricted()
    uid, option = os.geteuid(), values.one("--run-dir")
    run_dir = client.run_dir_for(option, os.environ, uid)
    connection = client.connect(run_dir, uid=uid) if own else client.find(option, os.environ, uid)
    if connection is None:
        hint = f"; the previous switch's log is {run_dir.last_log}" if os.path.exists(run_dir.last_log) else ""
        if reason := last_failure.read(run_dir):
            hint = f"; the previous switch stopped because {reason}{hint}"
        if run_dir == paths.user_run_dir(os.environ, uid) and (denial := which_switch.access_denial(uid)):
            hint += f"; {denial}"
        raise SwitchError(f"no switch is up in {run_dir}: {advice}{hint}")
    return connection


def ask(values: Values, request: ControlRequest) -> Any:
    """Send a query and return its result. Retry if the switch's supervisor process dies before it answers."""
    return _with_retries(values, lambda connection: connection.request(request)["result"])


def check_answering(values: Values) -> None:
    """Raise SwitchError with the cause if the supervisor is silent, sooner than a query would time out."""

    with connect_switch(values) as connection, suppress(client.Refused, client.Disconnected):
        pid = silence.supervisor_pid(connection.run_dir)
        connection.set_timeout(_SILENCE_TIMEOUT)
        try:
            connection.request(GetRelease())
        except client.TimedOut:
            is_restarting = os.access(connection.run_dir.lock, os.R_OK) and (
                not pid or pid != silence.supervisor_pid(connection.run_dir)
            )
            if not is_restarting:
                raise


def ask_own(values: Values, request: ControlRequest) -> Any:
    """Send a request once to this user's own switch, never to root's instead, and return its result."""
    with connect_switch(values, own=True) as connection:
        return connection.request(request)["result"]


def check_switch(values: Values) -> None:
    """Raise SwitchError unless the selected switch is up, and its release works with this one."""
    with connect_switch(values) as connection:
        connection.check_release()


def ask_for_json(values: Values, request: ControlRequest) -> str:
    """Like `ask`, but return the result as JSON text, which the switch has indented by two spaces."""
    return _with_retries(values, lambda connection: connection.request_json(request))


def _with_retries[T](values: Values, send: Callable[[client.ControlConnection], T]) -> T:
    for _ in range(_MAX_ATTEMPTS):
        try:
            with connect_switch(values) as connection:
                return send(connection)
        except client.Disconnected as error:
            last_error = error
    raise last_error
