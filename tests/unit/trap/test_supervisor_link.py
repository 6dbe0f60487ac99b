"""A worker does not wait for a busy supervisor, and loses none of its messages."""

import os
import socket
from contextlib import closing
from types import SimpleNamespace

from appswitch.control.channel import codec
from appswitch.linux.events.event_loop import EventLoop
from appswitch.trap.supervisor_link import SupervisorLink

COUNT = 40


def test_queued_messages_arrive_in_order_with_descriptors_that_were_closed_meanwhile():
    worker, supervisor = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with worker, supervisor, closing(EventLoop()) as loop:
        worker.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
        supervisor.setblocking(False)
        link = SupervisorLink(worker)
        link.set_events(
            SimpleNamespace(
                watch=lambda fd, callback, events: loop.watch(fd, events, callback),
                unwatch=lambda fd, _: loop.forget(fd),
            )
        )
        for number in range(1, COUNT):
            link.store("key", number, [fd := os.eventfd(number)])
            os.close(fd)
        flushes = 0
        for number in range(1, COUNT):
            [fd] = codec.receive(supervisor).fds
            assert os.eventfd_read(fd) == number
            os.close(fd)
            flushes += loop.turn(0)
        assert flushes > 0
        assert loop.turn(0) == 0
