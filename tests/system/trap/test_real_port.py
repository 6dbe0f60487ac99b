"""Real ports of a range."""

import socket

from appswitch.model.cluster.node import LocalNode
from appswitch.peer import listening


def test_another_port_is_chosen_when_another_worker_listens_first(monkeypatch):
    with socket.socket() as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

        def bind_in(sock, address, _):
            sock.bind((address, 0))
            if not rival.getsockname()[1]:
                rival.bind(sock.getsockname())
                rival.listen()

        monkeypatch.setattr(listening, "bind_in", bind_in)
        real, _ = listening.listen(
            LocalNode(host="here", address="127.0.0.1", port_range=(1024, 65535)), socket.AF_INET
        )
        with real:
            assert real.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
            assert real.getsockname() != rival.getsockname()
