"""The devices of programs that have ended, closed by another process.

The kernel takes 10 to 30 ms for a device's last close(2), and whoever makes it waits. All others who hold copies (the
relay, the keeper) close theirs as soon as they hear of the end: so the copies here are the last ones, after a while.
"""

from __future__ import annotations

import fcntl
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from appswitch.linux.timers import Timer
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.forks import Forks

log = logging.getLogger("appswitch.supervisor")

#: Seconds for which devices are gathered: each process that closes them costs some milliseconds, too.
_GATHER = 0.5
#: So many are closed here: that takes no longer than to start a process.
_FEW = 1
_TUNSETPERSIST = 0x400454CB


class DeviceCloser:
    """Descriptors of devices that are to be closed by and by."""

    def __init__(self, loop: SupervisorLoop, forks: Forks) -> None:
        self._forks = forks
        self._fds: list[int] = []
        self._timer = Timer(loop, self._close)

    def add(self, fds: Iterable[int]) -> None:
        """To be closed; nobody watches them."""
        self._fds += fds
        if self._fds and not self._timer.pending:
            self._timer.start(_GATHER)

    def _close(self) -> None:
        fds, self._fds = self._fds, []
        if len(fds) > _FEW:
            self._have_closed(fds)
        else:
            close_devices(fds)

    def _have_closed(self, fds: list[int]) -> None:
        """Start a process that closes them after this one has."""
        wait, hold = os.pipe()
        with open(wait, "rb"), open(hold, "wb"):
            try:
                self._forks.spawn("appswitch-end", partial(_close_later, wait, fds), [wait, *fds])
            except OSError as error:
                log.error("cannot start a process to close %d devices: %s", len(fds), error)
                self.add(fds)
                return
            for fd in fds:
                os.close(fd)


def _close_later(wait: int, fds: list[int]) -> None:
    """In a process of its own: close them when the supervisor has closed its copies."""
    os.read(wait, 1)
    close_devices(fds)


def close_devices(fds: Iterable[int]) -> None:
    """Close what may be the last copies.

    A TUN device that persists is left to the end of its network namespace, which the kernel's own threads see to, many
    at a time; else each would hold up whoever sets up a network on this machine.
    """
    for fd in fds:
        with suppress(OSError):  # another kind of device
            fcntl.ioctl(fd, _TUNSETPERSIST, 1)
        os.close(fd)
