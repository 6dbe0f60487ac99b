"""Spliced pairs on loopback, in the test's own process and thread."""

import socket
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets.splice import Splices
from support.program import DEADLINE


class Bench:
    def __init__(self, stack, pipes):
        self.stack, self.loop, self.counted = stack, EventLoop(), Counter()
        self.splices = Splices(self.loop, self.count_forwarded, pipes)
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def count_forwarded(self, size):
        self.counted["gateway_bytes"] += size

    def direct(self, receive_buffer=None):
        """The two ends of a plain connection. `receive_buffer`: the first one's."""
        near = self.stack.enter_context(socket.socket())
        if receive_buffer:
            near.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        near.connect(self.listener.getsockname())
        ends = near, self.stack.enter_context(self.listener.accept()[0])
        for end in ends:
            end.setblocking(False)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return ends

    def pair(self, again=None, receive_buffer=None):
        """A client and a server. `inner`: the gateway's sockets for them."""
        ends, self.inner = zip(self.direct(receive_buffer), self.direct(), strict=True)
        self.splices.join(*self.inner, again)
        return ends

    def until(self, condition):
        for _ in range(int(DEADLINE * 1000)):
            with suppress(BlockingIOError):
                if (found := condition()) is not False:
                    return found
            self.loop.turn(0.001)
        raise AssertionError("it did not happen")

    def recv(self, sock):
        return self.until(lambda: sock.recv(1 << 20))

    def read_all(self, sock):
        """The data, and how it ended."""
        data = b""
        try:
            while piece := self.recv(sock):
                data += piece
        except ConnectionResetError:
            return data, "reset"
        return data, "end"

    def fill(self, sock):
        """Send until nothing moves any more; how much."""
        sent = 0
        while True:
            try:
                sent += sock.send(b"x" * (1 << 18))
            except BlockingIOError:
                if not self.loop.turn(0.05):
                    return sent


@pytest.fixture(params=[1, 0], ids=["pipe", "copy"])
def bench(request):
    with ExitStack() as stack:
        yield Bench(stack, request.param)
