"""Waits for the children of a crashed supervisor to exit, and handles their last messages."""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Callable, Iterable

from appswitch.channel.codec import Message
from appswitch.switch.fd_store import with_prefix
from appswitch.switch.processes import kill
from appswitch.switch.supervisor.child import Child, receive_remaining
from appswitch.switch.supervisor.keeper_link import KeeperLink

#: Seconds until a child that has not exited is killed. Trapped calls wait for its replacement meanwhile.
EXIT_TIMEOUT = 0.3
#: Seconds to wait for a killed child, which may be in an uninterruptible sleep.
KILL_TIMEOUT = 1.0

OnMessage = Callable[[Child, Message], None]


def await_orphans(keeper: KeeperLink, workers: Iterable[Child], on_message: OnMessage) -> None:
    """Wait for the children, or kill them. The keeper process has stored [pidfd, channel if open] for each."""
    orphans = with_prefix(keeper.stored, "child/")
    poll = select.poll()
    for item in orphans.values():
        poll.register(item.fds[0], select.POLLIN)
    deadline, killed = time.monotonic() + EXIT_TIMEOUT, False
    waiting = {item.fds[0] for item in orphans.values()}
    while waiting:
        for fd, _ in poll.poll(max(0.0, deadline - time.monotonic()) * 1000):
            poll.unregister(fd)
            waiting.discard(fd)
        if deadline <= time.monotonic():
            if killed:
                break
            deadline, killed = deadline + KILL_TIMEOUT, True
            for item in orphans.values():
                kill(item.fds[0])
    by_role = {child.role: child for child in workers}
    for role, item in orphans.items():
        pidfd, *channel = item.fds
        if channel:
            with socket.socket(fileno=channel[0]) as sock:
                if role in by_role and pidfd not in waiting:
                    for message in receive_remaining(sock, role):
                        on_message(by_role[role], message)
        keeper.drop(f"child/{role}")
        os.close(pidfd)
