"""Passes the trace file of a program that a release up to 0.7.0 has started to a process of its user.

Those releases hand the file itself to the switch. Today's `run` starts that process, and hands over a socket to it.
"""

import logging
import socket
from functools import partial

from appswitch.launch import trace_writer
from appswitch.linux.isolation import untrusted
from appswitch.linux.process import closing
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.programs import descriptors

log = logging.getLogger("appswitch.supervisor")


def replace_by_socket(fds: dict[str, list[int]], uid: int, forks: Forks) -> bool:
    """Replace a trace file among a program's descriptors by the socket to a new writer. Return whether it had one."""
    if all(map(descriptors.leads_to_writer, fds.get("trace", ()))):
        return False
    [file] = fds["trace"]
    fds["trace"] = []
    try:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours, theirs:
            forks.spawn(trace_writer.NAME, partial(_write_as, uid, theirs, file), [theirs.fileno(), file])
            fds["trace"] = [ours.detach()]
    except OSError as error:
        log.error("a program of user %d cannot be traced: %s", uid, error)
    closing.in_background([file], uid)
    return True


def _write_as(uid: int, sock: socket.socket, file: int) -> None:
    untrusted.become(untrusted.without_groups(uid))
    trace_writer.copy_lines(sock, file)
