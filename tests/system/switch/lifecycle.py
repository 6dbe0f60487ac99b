"""Talks to a switch's control socket directly, and waits for its processes to exit."""

import os
import select
import socket
from collections.abc import Callable

import pytest

from appswitch.control import wire
from support import modes
from support.program import DEADLINE
from support.switch import Switch

NewSwitch = Callable[..., Switch]
#: For what does not depend on whose the switch is.
one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)


def only(name: str) -> pytest.MarkDecorator:
    """In this mode alone, if the suite's privilege allows it (else the closing report names the mode)."""
    return pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == name], ids=str)


def ends(pid: int, timeout: float = DEADLINE) -> bool:
    """Does the process end within the time?"""
    try:
        pidfd = os.pidfd_open(pid)
    except ProcessLookupError:
        return True
    try:
        poll = select.poll()
        poll.register(pidfd, select.POLLIN)
        return bool(poll.poll(1000 * timeout))
    finally:
        os.close(pidfd)


def asked_directly(switch: Switch) -> dict[str, int]:
    """The same as `roles`, without the time that a command takes."""
    with connect(switch) as sock:
        wire.send(sock, {"op": "status"})
        return {process["role"]: process["pid"] for process in wire.receive(sock)["result"]["processes"]}


def connect(switch: Switch) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(DEADLINE)
    sock.connect(str(switch.run_dir / "control.sock"))
    return sock
