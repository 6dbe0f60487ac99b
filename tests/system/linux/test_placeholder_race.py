"""A placeholder connects even if it retransmits its SYN while the worker is completing it."""

import select
import socket

from appswitch.linux.sockets import placeholder, tcp
from support.program import wait_until


def test_a_retransmission_just_before_the_peer_connects_is_not_refused():
    class PreemptedPeer(socket.socket):
        def connect_ex(self, address):
            wait_until(lambda: tcp.retransmissions(sock) or tcp.has_failed(sock), lambda: "a second SYN")
            return super().connect_ex(address)

    with socket.socket() as sock, PreemptedPeer(fileno=placeholder.new_peer().detach()) as peer:
        sock.setblocking(False)
        placeholder.begin(sock, peer)
        placeholder.connect(sock, peer)
        assert select.select([], [sock], [], 60)[1]
        assert tcp.is_established(sock)
