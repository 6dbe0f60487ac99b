"""A connection on one host is TCP, unless a side asks for a Unix pair."""

import pytest

from support import modes
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)]


def transport(switch, client, name):
    """Return the transport of a new connection to port 80 of this name."""
    client(f"sock = call({name!r}, 80)")
    host, port = client("sock.getsockname()")
    rows = switch.cli("ps", "--connections", "-o", "json")
    [found] = [row["transport"] for row in rows if row["side"] == "client" and row["local"] == f"{host}:{port}"]
    return found


def hangs_up(server, socket="accepted"):
    """Return whether the server's socket reports POLLHUP once its peer has ended, as only a Unix pair does."""
    server(f"poll = select.poll(); poll.register({socket}, select.POLLRDHUP)")
    return server("bool(poll.poll(TIMEOUT * 1000)[0][1] & select.POLLHUP)")


def test_a_pair_needs_one_side_that_asks_for_it_and_none_that_asks_for_tcp(switch, own_actor):
    kinds = ("auto", "tcp", "unix", "no-unix")
    actors = {kind: own_actor(f"with-{kind}", options=["--transport", kind]) for kind in kinds}
    for actor in actors.values():
        actor("listener = listen(80)")
    pairs = {("auto", "unix"), ("unix", "auto"), ("unix", "unix")}
    for client in kinds:
        for server in kinds:
            expected = "unix" if (client, server) in pairs else "tcp"
            assert transport(switch, actors[client], f"with-{server}") == expected
            [port] = switch.cli("resolve", f"with-{server}:80", "--as", f"with-{client}", "-o", "json")["ports"]
            assert port["instances"][0]["transport"] == expected


@pytest.mark.parametrize("kind", ["auto", "unix"])
def test_a_health_check_has_the_transport_of_its_program(own_actor, kind):
    server = own_actor("web", options=["--transport", kind, "--health", "tcp", "--health-interval", "0.2"])
    server("listener = listen(80); first, _ = take(listener); second, _ = take(listener)")
    assert hangs_up(server, "first") == (kind == "unix")


def test_connections_over_tcp_are_forgotten_when_they_are_closed(switch, own_actor):
    """Not a minute later, with the kernel's own memory of them (TIME_WAIT)."""
    server, client = own_actor("web"), own_actor()
    server("listener = listen(80)")
    assert transport(switch, client, "web") == "tcp"
    server("accepted, _ = take(listener)")
    client("sock.close()")
    server("accepted.close()")
    wait_until(lambda: switch.cli("ps", "--connections", "-o", "json") == [], lambda: "no connections", 10)
