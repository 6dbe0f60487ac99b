"""Decides who may use a copy's Docker socket: its user, but no sandbox, and no allow list of another copy.

Root may use it too in a container that the copy has created with that socket mounted.
"""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress

from appswitch.app import access
from appswitch.app.parts import readiness
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.isolation import namespace
from appswitch.linux.process import procfs, program_processes
from appswitch.util.limits.bounded_dict import BoundedDict

#: Beyond this number of namespaces, the switch is asked again about the oldest.
_MAX_REMEMBERED = 1024


class DockerClients:
    """The clients of the copy with this digest, which has no sandbox."""

    def __init__(self, run_dir: RunDir, copy_digest: str) -> None:
        self._run_dir = run_dir
        self._digest = copy_digest
        #: The label of each admitted program, by its namespace's cookie, which is never reused, and its number.
        self._admitted = BoundedDict[tuple[int, int], str](_MAX_REMEMBERED)
        #: The IDs of the copy's containers that mount its socket.
        self.containers: Sequence[str] = ()

    def admit(self, connection: socket.socket) -> str | None:
        """Return the label of a client in the copy, "" for any other that is admitted, or None. Raises OSError."""
        pid, uid = wire.peer_credentials(connection)
        if uid == 0 and any(procfs.is_in_group(pid, container) for container in self.containers):
            return ""
        if uid != os.geteuid():
            return None
        process = program_processes.find(pid)
        key = namespace.cookie(connection.fileno()), process.namespace if process else 0
        if key not in self._admitted:
            label = self._label_in_copy(key[1]) if process else None
            if label is None and not access.peer_may_control(self._run_dir, connection):
                return None
            self._admitted[key] = label or ""
        return self._admitted[key]

    def _label_in_copy(self, number: int) -> str | None:
        with suppress(SwitchError):
            programs = readiness.observe(self._run_dir, self._digest).own_programs(self._digest)
            return next((program.label for program in programs if program.namespace == number), None)
        return None
