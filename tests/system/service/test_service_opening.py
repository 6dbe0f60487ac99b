"""`run --open`: programs share a port of the host's loopback, and the Host header chooses among them."""

import json
import re
import select
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from appswitch.control import wire
from appswitch.control.client import ControlConnection
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.features.apps.worker.waiting_clients import TIMEOUT
from appswitch.model.apps.opening_http import MAX_HEAD
from support import modes
from support.client_hello import client_hello
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.service.acting import Actor, start_actor
from system.service.exposing import come, listening, one_mode, port, published, refused, until_free
from system.service.killing import kill, status

__all__ = ["port"]

Start = Callable[..., Actor]

POLICY = """
[[rule]]
from = { outside = true }
to = { name = "one" }
action = "deny"
"""
#: For an actor: `serve` answers each request with a text, and returns what closes the listener.
SERVE = """
def serve(listener, text):
    read, write = os.pipe()
    def loop():
        while read not in select.select([listener, read], [], [])[0]:
            with listener.accept()[0] as sock:
                sock.recv(65536)
                sock.sendall(text.encode())
    thread = threading.Thread(target=loop, daemon=True)
    thread.start()
    return lambda: (os.write(write, b'.'), thread.join(), listener.close()) and None
"""


def request(host: str) -> bytes:
    return f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode()


def read_all(client: socket.socket) -> str:
    return b"".join(iter(lambda: client.recv(65536), b"")).decode()


def exchange(port: int, data: bytes, address: str = "127.0.0.1") -> str:
    with come(port, address) as client:
        client.sendall(data)
        return read_all(client)


def get(port: int, name: str, address: str = "127.0.0.1") -> str:
    return exchange(port, request(f"{name}.localhost:{port}"), address)


def code(response: str) -> int:
    assert response.startswith("HTTP/1.1 "), response
    return int(response.split()[1])


def serving(server: Actor, text: str, inner: int = 80, address: str = "127.0.0.1") -> Actor:
    server(SERVE)
    server(f"stop = serve(listen({inner}, {address!r}), {text!r})")
    return server


def control(switch: Switch, message: dict[str, object]) -> object:
    """The reply, or the refusal's text."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(DEADLINE)
        sock.connect(str(switch.run_dir / "control.sock"))
        try:
            return ControlConnection(sock, RunDir(str(switch.run_dir))).request(ControlRequest(**message))
        except SwitchError as error:
            return str(error)


def number_of(switch: Switch, server: Actor) -> int:
    return next(row["id"] for row in switch.ask("ps") if row["pid"] == server.pid)


def worker_ticks(switch: Switch) -> int:
    """CPU time of all workers, in hundredths of a second."""
    pids = [pid for role, pid in status(switch)[0].items() if role.startswith("worker")]
    return sum(sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])) for pid in pids)


@pytest.mark.usefixtures("ipv6_loopback")
def test_the_host_header_chooses_the_program(shared: Switch, actor: Start, port: int) -> None:
    shop = [actor("shop", options=["--open", f"{port}:80"]) for _ in range(2)]
    fix, unopened = actor("fix.shop", options=["--open", f"{port}:81"]), actor("shop")
    serving(unopened, "not opened")
    for index, server in enumerate(shop):
        serving(server, f"shop {index}")
    assert fix("1") == 1
    assert listening(port) == [f"127.0.0.1:{port}", f"[::1]:{port}"]
    assert code(get(port, "fix.shop")) == 503
    serving(fix, "fix", 81, "::1")
    for host in ("fix.shop.localhost", "FIX.Shop.LocalHost.", "fix.shop.localhost.:1"):
        assert exchange(port, request(host)) == exchange(port, request(host), "::1") == "fix"
    assert Counter(get(port, "shop") for _ in range(12)).keys() == {"shop 0", "shop 1"}

    urls = [f"http://fix-shop.localhost:{port}", f"http://shop.localhost:{port}"]
    assert published(shared, "fix.shop") == [urls[:1]]
    assert {url for row in shared.cli("ps", "--port", str(port), "-o", "json") for url in row["published"]} == {*urls}
    assert urls[0] in shared.cli("inspect", "fix.shop")
    wait_until(lambda: "fix.shop" in shared.cli("flows"), lambda: "a flow")

    assert (get(port, "fix-shop"), get(port, "acme.fix-shop"), get(port, "a.b.fix.shop")) == ("fix",) * 3
    for host in ("other.localhost", "localhost", "127.0.0.1", f"[::1]:{port}"):  # these programs are no application
        response = exchange(port, request(host))
        assert (code(response), re.findall('href="(.*?)"', response)) == (404, urls)
        assert "Content-Type: text/html" in response
        assert "X-Content-Type-Options: nosniff" in response
    for host in ("shop", "shop.localhost.example", "shoplocalhost"):
        response = exchange(port, request(host))
        assert (code(response), "shop" in response) == (404, False)

    shared.cli("drain", "--program", str(number_of(shared, shop[0])))
    assert {get(port, "shop") for _ in range(6)} == {"shop 1"}
    for server in shop:
        server.close()
    wait_until(lambda: "fix-shop" in get(port, "shop"), lambda: "the name to be unknown")
    assert get(port, "fix.shop") == "fix"
    fix.close()
    until_free(port)


@pytest.mark.slow
def test_the_socket_itself_arrives_unread_in_any_family(shared: Switch, actor: Start, port: int) -> None:
    server = actor("vite", options=["--open", f"{port}:80"])
    upgrade = b"GET /ws HTTP/1.1\r\nUpgrade: websocket\r\nHost: vite.localhost\r\n\r\n"
    for bound, only6, from4, from6 in (
        ("127.0.0.1", None, "127.0.0.1", "127.0.0.1"),
        ("0.0.0.0", None, "127.0.0.1", "127.0.0.1"),
        ("::1", None, "::1", "::1"),
        ("::", 1, "::1", "::1"),
        ("::", 0, "::ffff:127.0.0.1", "::1"),
    ):
        server(f"l = listen(80, {bound!r}, only6={only6}); l.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)")
        for address, seen in (("127.0.0.1", from4), ("::1", from6)):
            with come(port, address) as client:
                client.sendall(upgrade)
                peer = [seen, client.getsockname()[1]]
                assert server("(got := take(l))[1][:2]") == peer
                assert server("story(s := got[0])") == [[seen, 80], peer]
                assert server("s.getsockopt(SOL_SOCKET, SO_DOMAIN) == l.family")
                options = "s.getsockopt(SOL_SOCKET, SO_LINGER), s.getsockopt(SOL_SOCKET, SO_RCVLOWAT)"
                assert server(f"{options}, s.getsockopt(IPPROTO_TCP, TCP_NODELAY)") == [0, 1, 1]
                assert server("s.recv(4096).decode()") == upgrade.decode()
                server("s.sendall(b'unasked'); s.close()")
                assert read_all(client) == "unasked"
        server("l.close()")

    server("l = listen(80, '127.0.0.1'); six = listen(80, '::1')")
    with come(port, "::1") as client:
        data = b"POST / HTTP/1.1\r\nCookie: " + b"c" * 30_000 + b"\r\nHost: vite.localhost\r\n\r\n" + b"b" * (8 << 20)
        server.begin("len(read_all(take(six)[0]))")
        client.sendall(data)
        client.shutdown(socket.SHUT_WR)
        assert server.end() == len(data)


@pytest.mark.slow
def test_errors_are_readable_and_a_full_queue_waits(shared: Switch, actor: Start, port: int) -> None:
    server = actor("busy", options=["--open", f"{port}:80"])
    server("l = listen(80, backlog=0)")
    assert code(exchange(port, client_hello(None))) == 400
    assert code(exchange(port, b"GET / HTTP/1.0\r\n\r\n")) == 400
    assert code(exchange(port, b"GET / HTTP/1.1\r\nCookie: " + b"c" * MAX_HEAD)) == 431
    assert exchange(port, b"HEAD / HTTP/1.1\r\nHost: localhost\r\n\r\n").endswith("\r\n\r\n")
    # A browser sends all of its body before it reads.
    assert code(exchange(port, request("nobody.localhost") + bytes(16 << 20))) == 404
    with come(port) as client:
        client.sendall(b"GET / HTTP/1.1\r\n")
        client.shutdown(socket.SHUT_WR)
        assert code(read_all(client)) == 400

    with ExitStack() as stack:
        clients = [stack.enter_context(come(port)) for _ in range(20)]
        for index, client in enumerate(clients):
            client.sendall(request("busy.localhost") + bytes([index]))
        assert code(get(port, "nobody")) == 404
        assert server("sorted(take(l)[0].recv(4096)[-1] for _ in range(20))") == list(range(20))


@pytest.mark.extended
def test_clients_that_wait_cost_nothing_and_only_silent_ones_time_out(shared: Switch, actor: Start, port: int) -> None:
    server = actor("idle", options=["--open", f"{port}:80"])
    server("l = listen(80, backlog=0)")
    with ExitStack() as stack:
        began, ticks = time.monotonic(), worker_ticks(shared)
        silent, slow, pieces, *queued = (stack.enter_context(come(port)) for _ in range(12))
        slow.sendall(b"GET / HTTP/1.1\r\nHost: idle.loc")
        for piece in (b"GE", b"T / HTTP/1.1\r\nHo", b"st: idle.localhost", b"\r\n"):
            assert code(get(port, "nobody")) == 404  # the worker has seen the previous piece
            pieces.sendall(piece)
        assert server("take(l)[1]") == list(pieces.getsockname())
        for client in queued:
            client.sendall(request("idle.localhost"))
        assert silent.recv(1) == b""
        assert TIMEOUT <= time.monotonic() - began < 2 * TIMEOUT
        with pytest.raises(ConnectionResetError):
            slow.recv(1)
        assert not select.select(queued, [], [], 1)[0]
        assert worker_ticks(shared) - ticks < 100
        server(f"for _ in range({len(queued)}): take(l)")


@pytest.mark.slow
def test_clashes_are_refused_at_the_start(shared: Switch, actor: Start, port: int) -> None:
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        assert "--open" in refused(shared, "--open", str(port))
    assert "--open and --expose" in refused(shared, "--open", str(port), "--expose", str(port))
    for held, wanted in (("--expose", "--open"), ("--open", "--expose")):
        holder = actor("holder", options=[held, str(port)])
        assert holder("1") == 1
        assert "--open" in refused(shared, wanted, str(port))
        holder.close()
    first = int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_text())
    if first > 80 and shared.mode.program_owner.uid != 0:
        assert "--open 8080:80" in refused(shared, "--open", "80")


@pytest.mark.slow
def test_a_running_program_opens_a_port(shared: Switch, actor: Start, port: int) -> None:
    server, nameless = serving(actor("late"), "late", port), actor()
    wanted = {"op": "open", "program": number_of(shared, server), "port": port}
    for wrong in ({"port": 0}, {"port": 65536}, {"port": "80"}, {"port": True}, {"program": None}, {"program": [1]}):
        assert "malformed" in str(control(shared, wanted | wrong))
    assert "no program" in str(control(shared, wanted | {"program": 10**9}))
    assert nameless("1") == 1
    assert "--name" in str(control(shared, wanted | {"program": number_of(shared, nameless)}))
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        assert "in use" in str(control(shared, wanted))
    assert (listening(port), published(shared, "late")) == ([], [[]])
    for _ in range(2):
        assert control(shared, wanted) == {"ok": True}
        assert get(port, "late") == "late"
    assert published(shared, "late") == [[f"http://late.localhost:{port}"]]
    server.close()
    until_free(port)


@pytest.mark.slow
@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-root"], ids=str)
@pytest.mark.security
def test_users_share_a_port_but_open_only_their_own(switch: Switch, own_actor: Start, python: str, port: int) -> None:
    switch.up()
    user = switch.mode.program_owner
    roots = serving(own_actor("roots", user=switch.mode.switch_owner), "root's", port)
    serving(own_actor("users", options=["--open", f"{port}:80"]), "user's")
    wanted = {"op": "open", "program": number_of(switch, roots), "port": port}
    script = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); "
        "s.sendall(bytes.fromhex(sys.argv[2])); print(s.recv(4096))"
    )
    asker = switch.start(
        [python, "-c", script, f"{switch.run_dir}/control.sock", wire.encode(wanted).hex()], "ask", user
    )
    assert (asker.wait(), "only that user and root" in asker.output()) == (0, True)
    assert code(get(port, "roots")) == 404
    assert control(switch, wanted) == {"ok": True}
    assert (get(port, "roots"), get(port, "users")) == ("root's", "user's")


@pytest.mark.slow
@one_mode
@pytest.mark.security
def test_ports_survive_the_switch_and_follow_policy(
    new_switch: Callable[..., Switch], actor_file: Path, python: str, port: int
) -> None:
    switch = new_switch()
    switch.up("--workers", "2")
    one = serving(start_actor(switch, actor_file.parent, python, "one", options=["--open", f"{port}:80"]), "one")
    two = serving(start_actor(switch, actor_file.parent, python, "two", options=["--link", "a=one"]), "two", port)
    assert control(switch, {"op": "open", "program": number_of(switch, two), "port": port}) == {"ok": True}

    def check() -> None:
        assert [get(port, name) for name in ("one", "two") * 4] == ["one", "two"] * 4
        assert two("gethostbyname('a') == gethostbyname('one')")

    check()
    kill(switch, "worker-0", "worker-1")
    check()
    worker = status(switch)[0]["worker-0"]
    with come(port) as early:  # it has only 10 s for its header, so nothing but the upgrade may take time
        early.sendall(b"GET / HTTP/1.1\r\n")
        check()
        switch.cli("up", "--upgrade")
        early.sendall(b"Host: two.localhost\r\n\r\n")
        assert read_all(early) == "two"
    assert status(switch)[0]["worker-0"] != worker
    check()
    switch.cli("down", "--force")
    assert listening(port) == []
    switch.up("--workers", "2")
    check()

    policy = switch.base / "policy.toml"
    policy.write_text(POLICY)
    switch.cli("policy", "apply", str(policy))
    assert (code(get(port, "one")), get(port, "two")) == (403, "two")
    assert "one" in json.dumps(switch.ask("denials"))
    one.close()
    assert {get(port, "two") for _ in range(8)} == {"two"}
    two.close()
    until_free(port)


@pytest.mark.slow
def test_a_port_exposed_on_loopback_reaches_loopback(shared: Switch, actor: Start, port: int) -> None:
    server = actor("dev", options=["--expose", f"127.0.0.1:{port}:80", "--expose", f"[::1]:{port}:80"])
    serving(server, "four")
    assert (listening(port), exchange(port, b".")) == ([f"127.0.0.1:{port}"], "four")
    serving(server, "six", address="::1")
    assert exchange(port, b".", "::1") == "six"
    serving(server, "virtual", address=shared.services("dev")[0]["vip"])
    assert {exchange(port, b".") for _ in range(4)} == {"virtual"}
    assert published(shared, "dev") == [[], [f"[::1]:{port}"], [f"127.0.0.1:{port}"]]
