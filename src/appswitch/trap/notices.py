"""Shows a sentence to a program's user at once: through the runner of `appswitch app`, or on the program's stderr."""

from __future__ import annotations

import logging
import os
from contextlib import closing, suppress

from appswitch.channel import notices
from appswitch.linux import libc
from appswitch.linux.isolation import namespace
from appswitch.linux.process import credentials, pidfd, procfs
from appswitch.linux.process.sink import Sink
from appswitch.model.apps import app_tags
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram

log = logging.getLogger("appswitch.worker")


def send(table: Table, program: TrappedProgram, text: str) -> None:
    """Deliver the sentence if that is possible without waiting."""
    identity, tags = program.identity, dict(program.identity.tags)
    log.debug("%s: %s", identity.label, text)
    if (record := table.program(program.number)) is None:
        return
    if app_tags.MANAGED in tags and app_tags.FILE in tags:
        with suppress(OSError):  # the runner was killed, or is of 0.3.0 or older
            notices.send(os.path.dirname(table.directory), identity.uid, tags[app_tags.FILE], record["pid"], text)
            return
    with suppress(OSError):
        _write_to_stderr(program, record["pid"], f"appswitch: {text}")


def _write_to_stderr(program: TrappedProgram, pid: int, line: str) -> None:
    """Write to the stderr of the program's first process, with its user's rights. Raises OSError."""
    with libc.closing_fd(os.pidfd_open(pid)) as process:  # the copy fails if another process has reused the pid
        if procfs.network_namespace(pid) != namespace.of_socket(program.diag.fileno()):
            return  # that process has exited
        user = credentials.of_thread(pid)._replace(uid=program.identity.uid)
        fd = pidfd.copy_descriptor(process, 2)

    def write() -> None:
        with closing(Sink(os.dup(fd))) as sink:
            sink.write(line)

    with libc.closing_fd(fd):
        if user.uid == os.geteuid():
            write()
        else:
            credentials.call_as(user, write)
