"""Which transport `auto` takes, by what SIGPIPE would do to either side."""

from collections.abc import Callable

import pytest

from support import modes
from support.program import wait_until
from support.switch import Switch
from system.service.acting import Actor

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)]

Start = Callable[..., Actor]
KILLS = "import signal; signal.signal(signal.SIGPIPE, signal.SIG_DFL)"
IGNORED = "signal.signal(signal.SIGPIPE, signal.SIG_IGN)"
_AGAIN = """print('{"value": null}', flush=True); import runpy, sys; runpy.run_path(sys.argv[1], run_name="__main__")"""
#: The same program in the place of this one; Python ignores SIGPIPE from its start.
BEGINS_ANEW = f"os.execv(sys.executable, [sys.executable, '-S', '-c', {_AGAIN!r}, sys.argv[0]])"


def transport(switch: Switch, client: Actor, name: str) -> str:
    """Of a new connection to port 80 of this name."""
    client(f"s = call({name!r}, 80)")
    host, port = client("s.getsockname()")
    rows = switch.cli("ps", "--connections", "-o", "json")
    [found] = [row["transport"] for row in rows if row["side"] == "client" and row["local"] == f"{host}:{port}"]
    return str(found)


def test_a_client_that_sigpipe_kills_has_tcp(switch: Switch, own_actor: Start) -> None:
    server, client, asking = own_actor("web"), own_actor("client"), own_actor(options=["--transport", "unix"])
    server("l = listen(80)")
    client(KILLS)
    assert transport(switch, client, "web") == "tcp"
    [port] = switch.cli("resolve", "web:80", "--as", "client", "-o", "json")["ports"]
    assert port["instances"][0]["transport"] == "tcp"
    client(BEGINS_ANEW)
    assert transport(switch, client, "web") == "unix"
    asking(KILLS)
    assert transport(switch, asking, "web") == "unix"


def test_a_server_that_sigpipe_kills_has_tcp(switch: Switch, own_actor: Start) -> None:
    server, client, asking = own_actor("web"), own_actor(), own_actor(options=["--transport", "unix"])
    server(KILLS)
    server("l = listen(80)")
    assert transport(switch, client, "web") == "tcp"
    assert transport(switch, asking, "web") == "unix"
    # As nginx does: the processes that accept ignore it.
    server(IGNORED)
    server("a = take(l)")
    assert transport(switch, client, "web") == "unix"


def test_a_server_that_may_pass_connections_on_has_tcp(switch: Switch, own_actor: Start) -> None:
    """As inetd(8) does, whose children are programs of any kind."""
    server, client = own_actor("web"), own_actor()
    server("import signal; signal.signal(signal.SIGCHLD, lambda *_: None)")
    server("l = listen(80)")
    assert transport(switch, client, "web") == "tcp"
    server("a = take(l)")  # Python's are closed when it becomes another program
    assert transport(switch, client, "web") == "unix"
    server("in_child(lambda: ctypes.CDLL(None).accept(l.fileno(), None, None))")  # it serves by itself
    assert transport(switch, client, "web") == "unix"
    server("ctypes.CDLL(None).accept(l.fileno(), None, None)")
    assert transport(switch, client, "web") == "tcp"


def test_connections_over_tcp_are_forgotten_when_they_are_closed(switch: Switch, own_actor: Start) -> None:
    """Not a minute later, with the kernel's own memory of them (TIME_WAIT)."""
    server, client = own_actor("web"), own_actor(options=["--transport", "tcp"])
    server("l = listen(80)")
    assert transport(switch, client, "web") == "tcp"
    server("a, _ = take(l)")
    client("s.close()")
    server("a.close()")
    wait_until(lambda: switch.cli("ps", "--connections", "-o", "json") == [], lambda: "no connections", 10)
