"""Queues a connection that has waited for its client's data (`listeners.deferred`), if need be at another listener."""

from __future__ import annotations

import os

from appswitch.peer import handoff
from appswitch.peer.tcp import socket_of
from appswitch.trap.answering import answers
from appswitch.trap.inbound import successors
from appswitch.trap.listeners.deferred import Deferred
from appswitch.trap.transports import full_queue
from appswitch.trap.worker import Worker


def deliver(worker: Worker, fd: int, deferred: Deferred) -> None:
    """Take ownership of the server's socket, and put it into the listener's queue, now or when there is space."""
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
