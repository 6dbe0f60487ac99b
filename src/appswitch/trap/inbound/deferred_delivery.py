"""Delivers a connection whose listener has filled or closed while it waited for data (`listeners.deferred`)."""

import os

from appswitch.linux.sockets.tcp import socket_of
from appswitch.peer import handoff
from appswitch.trap.answering import answers
from appswitch.trap.inbound import successors
from appswitch.trap.listeners.deferred import Deferred
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker


def redirect(worker: Worker, fd: int, deferred: Deferred) -> None:
    """Take ownership of the server's socket, and queue it when there is space, if need be at another listener."""
    try:
        answers.send_carrier(handoff.open_carrier(deferred.row.listener), fd, deferred.addresses)
    except OSError as error:
        client = worker.programs.get(deferred.client)
        if client is None and deferred.listener is not None and not isinstance(error, BlockingIOError):
            sock = socket_of(os.dup(fd))
            if (full := successors.pass_on(worker, deferred.listener, sock, deferred.addresses)) is not None:
                sock.close()
                full_queue.put(worker, full, fd, deferred.addresses)
        else:
            full_queue.put(worker, deferred.row, fd, deferred.addresses, client)
    finally:
        os.close(fd)
