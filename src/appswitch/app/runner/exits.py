"""Decides what the exit of a part means, and when the part restarts."""

import signal
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.file.document import ALWAYS, LISTEN, ON_FAILURE, ONCE, format_names
from appswitch.app.plan import Part
from appswitch.launch import privileged_programs

#: Seconds. The restart delay doubles up to the maximum.
_MIN_RESTART_DELAY = 0.25
_MAX_RESTART_DELAY = 30.0
#: Seconds for which a part must have run for the delay to be reset.
STABLE_AFTER = 10.0


class LeftBehind(NamedTuple):
    """The names of the processes that outlive a part's command, and whether they serve a port.

    With `has_ended`, the command has left a server, whose last process has now exited too.
    """

    names: Sequence[str] = ()
    is_server: bool = False
    has_ended: bool = False


def lives_on(part: Part, ports: set[int], earlier_ports: set[int]) -> bool:
    """Return whether a part has detached: what its command has left serves `ports`, and lacks no `earlier_ports`."""
    is_declared = not part.ports or not ports.isdisjoint(part.ports)
    return part.kind != ONCE and bool(ports) and is_declared and earlier_ports <= ports


def after_exit(part: Part, code: int, left: LeftBehind, *, was_ready: bool, was_stopped: bool) -> tuple[str, str]:
    """Return an instance's state and detail after an exit. `was_stopped` is true if `appswitch stop` ended it."""
    if was_stopped:
        return status.STOPPED, "by appswitch stop"
    if part.kind == ONCE and code == 0:
        advice = "to keep a server, make it a part that runs in the foreground"
        return status.DONE, f"{_left_text(left)}: {advice}" if left.names else ""
    detail = f"exit code {code}" if code >= 0 else f"killed by {_signal_name(-code)}"
    exited_early = code == 0 and not was_ready and (part.ready == LISTEN or bool(part.health))
    if left.has_ended:
        detail = "the server that it had left in the background has exited"
    elif left.names:
        detail += f"; {_left_text(left)}: run it in the foreground, without `&` or an option such as --daemonize"
    elif exited_early:
        detail += " before it was ready; a server must stay in the foreground, and a step that ends uses `once`"
    has_failed = code != 0 or exited_early or left.is_server or left.has_ended
    if part.restart == ALWAYS or (part.restart == ON_FAILURE and has_failed):
        return status.RESTARTING, detail
    return (status.FAILED, detail) if has_failed else (status.EXITED, detail)


def privilege_hints(last_lines: Sequence[str], uid: int) -> list[str]:
    """Explain the failure of a snap, sudo or rootless Podman in a part. They work in root's parts."""
    return privileged_programs.advice_for_output(last_lines) if uid != 0 else []


def restart_delay(failures: int) -> float:
    return min(_MIN_RESTART_DELAY * 2.0 ** min(failures - 1, 16), _MAX_RESTART_DELAY)


def _left_text(left: LeftBehind) -> str:
    return f"it left {format_names(left.names)} in the background, which was stopped"


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
