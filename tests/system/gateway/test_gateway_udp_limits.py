"""A gateway's UDP conversations past a lowered limit."""

from socket import SOCK_DGRAM

import pytest

from support.program import wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4
from system.service.acting import source

pytestmark = pytest.mark.extended

LIMIT = 32


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=(*GATEWAY, "--gateway-connections", str(LIMIT)), a=("--egress", "gateway"))
    return lab


def test_an_idle_socket_outlasts_the_closed_ones_on_their_way_out(edge, actor_on):
    client = actor_on(edge.a)
    client(source("udp"))
    with edge.new_socket(OUTSIDE4, SOCK_DGRAM) as server:
        server.bind((OUTSIDE4, 0))
        client(f"to = {server.getsockname()}; kept = udp(); kept.sendto(b'?', to)")
        _, subscriber = server.recvfrom(9)
        for _ in range(3 * LIMIT):
            client("with udp() as short: short.sendto(b'?', to)")
            server.recv(9)
        server.sendto(b"news", subscriber)
        assert client("kept.recv(9).decode()") == "news"


def test_evicted_outside_clients_are_counted(edge, actor_on):
    server = actor_on(edge.a, "media", options=["--expose=5004:5004/udp", "--at=gateways"])
    server(source("udp") + "echo(udp(5004))")
    edge.g1.wait_service("media", 5004)
    wait_until(lambda: edge.g1.ask("status")["gateway"]["ports"], edge.g1.describe)
    for port in range(20000, 20003 + LIMIT):
        with edge.new_socket(OUTSIDE4, SOCK_DGRAM) as client:
            client.bind((OUTSIDE4, port))
            client.sendto(b"%d" % port, ("10.78.0.1", 5004))
            assert client.recv(9) == b"%d" % port
    assert edge.g1.counters()["udp_evicted_unconfirmed"] == 3
