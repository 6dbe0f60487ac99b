"""A client's connections to the services on its host do not share one range of source ports."""

import pytest

from support import modes
from system.service.acting import source, start_actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(modes.MYSELF.uid != 0, reason="only root's program can narrow its range of ports"),
    pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True),
]

RANGE_SIZE = 40
SERVICES = (81, 82, 83)


@pytest.fixture(params=[None, {"APPSWITCH_WITHOUT": "core"}], ids=["core", "python"])
def start(request, new_switch, actor_file, python):
    """Starts actors that share the name `web`."""
    switch, started = new_switch(env=request.param), []
    switch.up()

    def start():
        started.append(start_actor(switch, actor_file.parent, python, "web"))
        started[-1](source("crowding"))
        return started[-1]

    yield start
    for actor in started:
        actor.close()


def test_each_service_can_have_as_many_connections_as_there_are_ports(start):
    server, total = start(), len(SERVICES) * RANGE_SIZE
    for lowest, address, bound in ((50000, "127.0.0.1", "0.0.0.0"), (50101, "127.0.0.1", "::"), (50200, "::1", "::")):
        server(f"listeners = [listen(port, {bound!r}, backlog={RANGE_SIZE}) for port in {SERVICES}]")
        client = start()
        client(f"narrow_ports({lowest}, {RANGE_SIZE})")
        client(f"sockets = [call({address!r}, port) for port in {SERVICES} for _ in range({RANGE_SIZE})]")
        client("for number, sock in enumerate(sockets): sock.sendall(b'%d' % number)")
        server(f"accepted = [take(listener)[0] for listener in listeners for _ in range({RANGE_SIZE})]")
        assert server("[int(sock.recv(9)) for sock in accepted]") == list(range(total))
        # The kernel finds a port of the other parity only after a slow search, so the switch takes few of those.
        ports = client(f"real_source_ports({lowest})")
        assert len(ports) == total
        assert sum((port - lowest) % 2 for port in ports) <= total // (RANGE_SIZE // 2)
        server("for sock in (*listeners, *accepted): sock.close()")


@pytest.mark.extended
def test_binding_only_an_address_leaves_the_port_to_the_connect(start):
    server, client = start(), start()
    server(f"listeners = [listen(port, backlog={RANGE_SIZE}) for port in {SERVICES}]")
    client(f"narrow_ports(50000, {RANGE_SIZE}); web = gethostbyname('web')")
    for address in ("'0.0.0.0'", "web"):
        client(f"sockets = [bound_without_port({address}) for _ in range({len(SERVICES) * RANGE_SIZE // 2})]")
        client(f"for number, sock in enumerate(sockets): sock.connect((web, {SERVICES}[number % {len(SERVICES)}]))")
        assert client("{sock.getsockname()[0] for sock in sockets} == {web}")
    client("sock = bound_without_port(web); sock.listen()")
    assert client("sock.getsockname()[0] == web and sock.getsockname()[1] >= 50000")


@pytest.mark.extended
def test_the_ports_of_closed_sockets_can_be_bound_again(start):
    client = start()
    client("narrow_ports(50000, 100)")
    client("for _ in range(300): sock = socket(); sock.bind(('', 0)); sock.close()")


@pytest.mark.extended
def test_a_range_of_one_port_serves_several_connections(start):
    server, client = start(), start()
    server(f"listeners = [listen(port) for port in {SERVICES}]")
    client("narrow_ports(50000, 1)")
    client(f"sockets = [call('127.0.0.1', port) for port in {SERVICES}]")
    assert client("real_source_ports(50000)") == [50000] * len(SERVICES)
