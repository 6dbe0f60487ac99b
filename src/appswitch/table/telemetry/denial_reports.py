"""Tells the reporters of `run --egress-report` (`launch.denial_reporter`) about their programs' denials."""

import os
import socket
from contextlib import suppress

from appswitch.linux.sockets.view import view
from appswitch.model.identity import Identity
from appswitch.model.policy.party import Party
from appswitch.model.routing import granting


class DenialReports:
    """One process's sockets to the reporters. A report is dropped if its reporter is slow or has exited."""

    def __init__(self) -> None:
        self._fds: dict[int, int] = {}

    def open(self, program: int, fd: int | None) -> None:
        """Take ownership of a program's socket, if it has one."""
        self.close(program)
        if fd is not None:
            self._fds[program] = fd

    def close(self, program: int) -> None:
        if (fd := self._fds.pop(program, None)) is not None:
            os.close(fd)

    def send(self, program: int, client: Party | Identity, destination: str, rule: str) -> None:
        """Report a denial."""
        if (fd := self._fds.get(program)) is None:
            return
        if (entry := granting.advised_entry(rule)) is None:
            text = f"denied {destination}: {rule}"
        else:
            reference = client.label if client.name else str(program)
            text = f"denied {entry}: to allow it, run `{granting.allow_command(reference, entry)}`"
        with suppress(OSError):
            view(fd).send(text.encode(errors="backslashreplace"), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
