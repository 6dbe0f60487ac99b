"""Tells all workers how to reach a listener of the kernel generator directly (`direct.py`).

That is stored as the target of a symbolic link below the run directory, which is the current directory. It names the
BPF maps by their IDs, so that a client's worker keeps nothing open. native/core/transports/gate.c reads it too.
"""

import os
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import features
from appswitch.linux.isolation import landlock


class GateLink(NamedTuple):
    """The IDs of the maps `arrivals` and `gates`, a listener's real port, and the ID of its gate."""

    arrivals_map: int
    gates_map: int
    port: int
    gate: int


def publish(cookie: int, link: GateLink) -> None:
    """Let clients connect directly to the listener with this SO_COOKIE, if the switch allows that.

    They get a socket of the host, and only Landlock keeps them from connecting it to another address.
    """
    withdraw(cookie)
    if not features.left_out(features.KERNEL_DIRECT) and landlock.is_available(landlock.NETWORK_ABI):
        with suppress(OSError):  # the disk is full, so its clients take the fallback
            os.symlink(" ".join(map(str, link)), _path(cookie))


def withdraw(cookie: int) -> None:
    with suppress(OSError):
        os.unlink(_path(cookie))


def read(cookie: int) -> GateLink | None:
    try:
        return GateLink(*map(int, os.readlink(_path(cookie)).split()))
    except OSError:
        return None


def _path(cookie: int) -> str:
    return f"state/gate-{cookie}"
