"""Under the kernel generator, a ring connects, accepts and sends, and the policy holds."""

import pytest

from system.kernel.using import KERNEL, need_hooks
from system.rings.using import NEVER, OPTION, with_rings

pytestmark = [pytest.mark.security, pytest.mark.slow]

SERVER, CLIENT = "10.99.7.1", "10.99.7.2"


def test_rings_use_the_network_within_the_policy(hosts, actor_on):
    need_hooks()
    [host] = lab = hosts(1)
    lab.up()

    def start(name, group, **keywords):
        actor = with_rings(actor_on(host, name, tags=[f"group={group}"], options=[*KERNEL, OPTION], **keywords))
        actor("ring = Ring()")
        return actor

    server, client, stranger = start("server", "a", ip=SERVER), start("client", "a", ip=CLIENT), start("other", "b")
    server("listener = socket.create_server(('', 80))")
    client(f"sock = socket.socket(); ring.connect(sock.fileno(), {SERVER!r}, 80)")
    fd, peer = server("ring.accept(listener.fileno())")
    assert peer == CLIENT
    assert client("sock.getpeername()") == [SERVER, 80]
    assert client("ring.do(SEND, sock.fileno(), memory(b'hello'), 5)") == 5
    assert server(f"ring.read({fd}, RECV)") == "hello"

    for attempt in ("connect(", "send_to(SENDMSG, ", "send_to(SEND, "):
        assert stranger.errno(f"ring.{attempt}(sock := socket.socket()).fileno(), {SERVER!r}, 80)") == "EACCES"
    assert server("select.select([listener], [], [], 0)[0] == []")
    refused = set(stranger("ring.refused()"))
    assert {45, 46} <= {each for each in refused if each < 64} <= NEVER
    assert 16 in (listed := set(stranger("ring.probe()")))
    assert not listed & NEVER
