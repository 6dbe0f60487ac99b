"""Closes the network devices of exited programs in a separate process, because the last close(2) takes 10-30 ms.

The switch's other processes close their copies when the program exits, so after a short delay these are the last.
"""

import fcntl
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from appswitch.linux.events.timers import Timer
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.children.forks import Forks

log = logging.getLogger("appswitch.supervisor")

#: Seconds for which devices are collected into a batch, because each fork also costs some milliseconds.
_BATCH_DELAY = 0.5
#: Up to this many devices are closed in the supervisor, which takes no longer than a fork.
_MAX_INLINE = 1
_TUNSETPERSIST = 0x400454CB


class DeviceCloser:
    def __init__(self, loop: SupervisorLoop, forks: Forks) -> None:
        self._forks = forks
        self._fds: list[int] = []
        self._timer = Timer(loop, self._close)

    def add(self, fds: Iterable[int]) -> None:
        """Schedule descriptors for closing. The event loop must not be watching them."""
        self._fds += fds
        if self._fds and not self._timer.pending:
            self._timer.start(_BATCH_DELAY)

    def _close(self) -> None:
        fds, self._fds = self._fds, []
        if len(fds) <= _MAX_INLINE:
            close_devices(fds)
            return
        read_end, write_end = os.pipe()  # its EOF tells the child that this process has closed its copies
        with open(read_end, "rb"), open(write_end, "wb"):
            try:
                self._forks.spawn("appswitch-end", partial(_close_after_eof, read_end, fds), [read_end, *fds])
            except OSError as error:
                log.error("cannot start a process to close %d devices: %s", len(fds), error)
                self.add(fds)
                return
            for fd in fds:
                os.close(fd)


def _close_after_eof(pipe: int, fds: list[int]) -> None:
    os.read(pipe, 1)
    close_devices(fds)


def close_devices(fds: Iterable[int]) -> None:
    """Close devices. A TUN device is first made persistent, or its close would block all network configuration.

    A kernel thread then destroys it with its network namespace, in a batch.
    """
    for fd in fds:
        with suppress(OSError):  # not a TUN device
            fcntl.ioctl(fd, _TUNSETPERSIST, 1)
        os.close(fd)
