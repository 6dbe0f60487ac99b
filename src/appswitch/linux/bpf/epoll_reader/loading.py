"""Obtains the epoll reader's program from a short-lived process, so that the caller keeps no BTF and no assembler."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import features
from appswitch.linux.process import forked

NEEDS_ROOT = "it needs a switch that runs as root"
_MAX_REPORT = 1024


class LoadedReader(NamedTuple):
    """The descriptor of the program, or -1 and a clause that says why there is none."""

    fd: int
    reason: str | None = None


def load() -> LoadedReader:
    """Load and test the program. The caller owns its descriptor."""
    if features.left_out(features.EPOLL_READER):
        return LoadedReader(-1, f"{features.ENVIRONMENT} names {features.EPOLL_READER}")
    if os.geteuid() != 0:
        return LoadedReader(-1, NEEDS_ROOT)
    try:
        report, fds = _ask_child()
    except OSError as error:
        return LoadedReader(-1, f"it could not be tested ({error.strerror}): run `appswitch up --upgrade`")
    if fds:
        os.set_inheritable(fds[0], False)
        return LoadedReader(fds[0])
    return LoadedReader(-1, report.decode() or "the process that tests it was killed: allow bpf(2) around the switch")


def _ask_child() -> tuple[bytes, list[int]]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours:
        with theirs:
            if (pid := os.fork()) == 0:
                forked.run_and_exit("its test", lambda: _report(theirs), lambda failure: theirs.send(failure.encode()))
        try:
            return socket.recv_fds(ours, _MAX_REPORT, 1)[:2]
        finally:
            with suppress(ChildProcessError):  # if the caller ignores SIGCHLD, it is already reaped
                os.waitpid(pid, 0)


def _report(channel: socket.socket) -> None:
    os.umask(0o022)  # cached bytecode must be readable by every user
    from appswitch.linux.bpf.epoll_reader import self_test

    try:
        socket.send_fds(channel, [b"ok"], [self_test.load_tested()])
    except self_test.ReaderUnavailable as error:
        channel.send(str(error).encode())
    except OSError as error:
        channel.send(f"it could not be tested ({error.strerror}): run `appswitch up --upgrade`".encode())
