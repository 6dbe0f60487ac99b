"""Link-local IPv6 addresses of the host's network, which the one interface of a program stands for."""

import json
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Hosts
from support.needs import need
from system.service.acting import start_actor

pytestmark = pytest.mark.extended


def test_a_program_reaches_its_hosts_neighbours(hosts: Callable[..., Hosts], actor_file: Path, python: str) -> None:
    one, other = hosts(2)
    one.up()
    [link] = json.loads(other.namespace.do(need("ip"), "-j", "-6", "address", "show", "eth0", "scope", "link"))
    [address] = [info["local"] for info in link["addr_info"] if info]
    listener = other.namespace.call(lambda: socket.create_server(("::", 0), family=socket.AF_INET6))
    client = start_actor(one, actor_file.parent, python)
    with listener:
        port = listener.getsockname()[1]
        client(f"s = socket(AF_INET6); s.connect(({address!r}, {port}, 0, if_nametoindex('as0')))")
        accepted, peer = listener.accept()
        with accepted:
            accepted.sendall(b"hello")
    assert peer[0].startswith("fe80::")
    assert client("s.recv(10).decode()") == "hello"
    # Its own is no neighbour's.
    for bound in ("::", "fe80::1"):
        client(f"l = socket(AF_INET6); l.bind(({bound!r}, 0, 0, if_nametoindex('as0'))); l.listen()")
        client("s = socket(AF_INET6); s.connect(('fe80::1', l.getsockname()[1], 0, if_nametoindex('as0')))")
        client("accepted, peer = take(l)")
        assert client("[peer[0], s.getpeername()[0]]") == ["fe80::1", "fe80::1"]
    client.close()
