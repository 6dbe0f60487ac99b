"""A link leads a program to the same server as a browser, and plain `localhost` stays the program's own."""

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from support import modes
from support.client_hello import client_hello
from support.needs import need
from support.switch import Switch
from system.service.acting import Actor, source
from system.service.exposing import port
from system.service.killing import kill, status

__all__ = ["port"]

Start = Callable[..., Actor]

POLICY = """
[[rule]]
from = { name = "denied" }
to = { name = "back" }
action = "deny"

[[rule]]
from = { outside = true }
action = "deny"
"""


def client(start: Start, name: str | None = None, *options: str, **keywords: object) -> Actor:
    started = start(name, options=options, **keywords)
    started(source("links"))
    return started


def site(
    start: Start, name: str, port: int, *options: str, inner: int = 0, address: str = "127.0.0.1", **keywords: object
) -> Actor:
    server = client(start, name, f"--open={port}:{inner or port}", *options, **keywords)
    server(f"serve(listen({inner or port}, {address!r}), {name!r})")
    return server


def curl(caller: Actor, url: str) -> str:
    """Return who answers, or else curl's exit code. Its command line does not have the URL."""
    run = f"subprocess.run([{need('curl')!r}, '-sK-'], input='url={url}', capture_output=True, text=True)"
    return str(caller(f"(lambda done: done.returncode or done.stdout.split()[0])({run})"))


def counter(switch: Switch, name: str) -> int:
    return int(switch.ask("status")["counters"].get(name, 0))


@pytest.mark.parametrize("generator", ["seccomp", pytest.param("ptrace", marks=pytest.mark.slow)])
def test_a_link_leads_to_its_program_and_any_other_host_to_the_own(actor: Start, port: int, generator: str) -> None:
    front = site(actor, "front", port, f"--generator={generator}")
    assert front(f"visit('back.localhost', {port})") == "front"  # this route is now cached
    back = site(actor, "back", port, address="::1")
    for host in ("back.localhost", "acme.back.localhost"):
        assert front(f"visit({host!r}, {port})") == front(f"visit({host!r}, {port}, '127.0.0.1')") == "back"
    assert curl(front, f"http://back.localhost:{port}") == "back"
    assert curl(back, f"http://front.localhost:{port}") == "front"
    for host in ("localhost", "127.0.0.1", "front.localhost", "other.localhost"):
        assert front(f"visit({host!r}, {port})") == "front"

    # Only its own program's clients look local to a server.
    assert front(f"request(call('127.0.0.1', {port}), 'localhost')") == "front 127.0.0.1"
    address = back("gethostbyname('back')")
    assert back(f"visit('front.localhost', {port}, '::1')") == "back", "it has not looked up that URL yet"
    assert back(f"visit('front.localhost', {port})") == "front"
    assert back(f"request(call('::1', {port}), 'front.localhost')") == f"front {address}"

    back(f"subprocess.call([{need('curl')!r}, '-so/dev/null', '--http2-prior-knowledge', 'front.localhost:{port}'])")
    assert front("first_lines[-1].decode()") == "PRI * HTTP/2.0"

    # Many clients may connect before any of them speaks.
    back(f"burst = [call('::1', {port}) for _ in range(300)]")
    assert back("list({request(each, 'front.localhost') for each in burst})") == [f"front {address}"]

    # A browser's spare connection names its host after the own server was asked for a greeting.
    back(f"spare = call('::1', {port}); time.sleep(0.8)")
    assert back("request(spare, 'front.localhost')") == f"front {address}"


@pytest.mark.slow
def test_a_port_without_an_own_server_is_refused_unless_a_link_is_meant(actor: Start, port: int) -> None:
    mapped = site(actor, "mapped", port, inner=3000)
    plain = client(actor)
    for caller in (plain, mapped):
        assert caller.errno(f"call('127.0.0.1', {port})") == "ECONNREFUSED"
        assert caller(f"subprocess.call(['curl', '-s', 'localhost:{port}'])") == 7  # refused
        assert caller.errno(f"visit('other.localhost', {port})") == "ECONNREFUSED"
        assert curl(caller, f"http://mapped.localhost:{port}") == "mapped"
        assert caller(f"visit('mapped.localhost', {port})") == "mapped"
        assert caller.errno(f"visit('localhost', {port})") == "ECONNRESET"

    closing = client(actor, "closing")
    closing(f"l = listen({port}); call('127.0.0.1', {port}).close()")
    assert closing.errno(f"l.close(); call('127.0.0.1', {port})") == "ECONNREFUSED"


@pytest.mark.extended
def test_a_delayed_connect_still_leads_to_the_host_of_its_url(shared: Switch, actor: Start, port: int) -> None:
    own = site(actor, "slow", port)
    site(actor, "other", port)
    without_server = client(actor)
    shared.cli("fault", "add", f"--to=localhost:{port}", "--connect-delay=1ms")
    try:
        assert own(f"visit('other.localhost', {port})") == "other"
        assert own(f"visit('localhost', {port}, '127.0.0.1')") == "slow"
        assert without_server.errno(f"call('127.0.0.1', {port})") == "ECONNREFUSED"
        assert curl(without_server, f"http://other.localhost:{port}") == "other"
    finally:
        shared.cli("fault", "clear")
    flows = shared.ask("flows")["flows"]
    assert any(row["service"] == "other" and "injected fault" in (row["rule"] or "") for row in flows)


@pytest.mark.slow
def test_other_protocols_reach_the_own_server_once_each(shared: Switch, actor: Start, port: int) -> None:
    back = client(actor, "back", f"--open={port}")
    back(f"l = listen({port})")
    own = client(actor, "own")
    own(f"l = listen({port}); gethostbyname('back.localhost')")
    for first in (b"PING\r\n", b"\0\1", b"unfinished", client_hello("localhost")):
        own(f"c = call('127.0.0.1', {port}); c.sendall({first!r})")
        assert own(f"take(l)[0].recv(4096) == {first!r}")

    spliced = counter(shared, "spliced")
    for number in range(3):
        own(f"c = call('127.0.0.1', {port}); s, peer = take(l); s.sendall(b'hello {number}')")
        assert own("[c.recv(64).decode(), c.send(b'hi'), s.recv(64).decode()]") == [f"hello {number}", 2, "hi"]
        assert own("peer == c.getsockname()")
    assert counter(shared, "spliced") == spliced + 1  # later connects are not held


@pytest.mark.slow
@pytest.mark.parametrize("may_mean_url", [False, True])
def test_another_programs_port_leaves_the_own_localhost_exact(
    shared: Switch, actor: Start, port: int, may_mean_url: bool
) -> None:
    site(actor, "back", port)
    own = client(actor, "own")
    own(f"l = listen({port}, backlog=1); head = b'GET / HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n'")
    if may_mean_url:
        assert own(f"visit('back.localhost', {port})") == "back"

    # The server accepts once, before the client has spoken.
    spliced = counter(shared, "spliced")
    own(f"c = call('127.0.0.1', {port}); s, _ = take(l); c.sendall(head)")
    assert own("s.recv(4096) == head")
    assert counter(shared, "spliced") == spliced + may_mean_url

    # A full queue holds the third client back, until the server accepts.
    for length in (1, 2):
        own(f"c{length} = call('127.0.0.1', {port}); c{length}.sendall(head)")
        assert own(f"queue_of(l, {length})[0]") == length
    own(f"third, _ = begin_call('127.0.0.1', {port})")
    assert own("select.select([], [third], [], 0)[1] == []")
    own("take(l); select.select([], [third], [], TIMEOUT); third.settimeout(TIMEOUT)")
    assert own("pending_error(third)") is None
    if may_mean_url:  # the wait has not chosen the server
        assert own("request(third, 'back.localhost')").startswith("back ")
        own(f"long = call('127.0.0.1', {port}); long.sendall(b'GET / HTTP/1.1\\r\\nCookie: ' + b'x' * 40_000)")
        assert own("long.recv(12).decode()") == "HTTP/1.1 431"


@pytest.mark.security
@pytest.mark.slow
@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-root"], ids=str)
def test_the_caller_is_judged_as_itself(switch: Switch, own_actor: Start, port: int, tmp_path: Path) -> None:
    switch.up()
    workers = [role for role in status(switch)[0] if role.startswith("worker")]
    root = switch.mode.switch_owner
    site(own_actor, "back", port, user=root)
    site(own_actor, "private", port, user=root, tags=["app.private=true"])
    (tmp_path / "policy.toml").write_text(POLICY)
    switch.cli("policy", "apply", str(tmp_path / "policy.toml"))
    visit = f"visit('back.localhost', {port})"

    front = site(own_actor, "front", port)
    assert front(visit) == "back"  # although outside clients are denied
    assert front(f"visit('private.localhost', {port})") == "404"
    assert client(own_actor, user=root)(f"visit('private.localhost', {port})") == "private"
    assert site(own_actor, "denied", port)(visit) == "403"
    assert [(row["client"], row["service"]) for row in switch.ask("denials")] == [("denied", "back")]

    readable = ["--sandbox", f"--read={Path(front.program.argv[-1]).parent}"]
    for listed, answer in (("example.org", "403"), ("back", "back")):
        sandboxed = client(own_actor, None, *readable, f"--egress-allow={listed}", env={"HOME": "/home/nobody"})
        assert sandboxed(visit) == answer

    # A held connection survives the worker, and is still judged by its program.
    denied = client(own_actor, "denied")
    assert denied(visit) == "403"
    for caller in (front, denied):
        caller(f"held = call('127.0.0.1', {port}); held.sendall(b'GET / HTTP/1.1\\r\\n')")
    kill(switch, *workers, signal=signal.SIGTERM)
    finish = "held.sendall(b'Host: back.localhost\\r\\n\\r\\n') or read_all(held)"
    assert "\r\n\r\nback " in front(finish)
    assert " 403 " in denied(finish)

    # An established connection does not depend on the switch.
    sink = client(own_actor, "sink", f"--open={port}")
    sink(f"l = listen({port})")
    front(f"c = call('127.0.0.1', {port}); c.sendall(b'GET / HTTP/1.1\\r\\nHost: sink.localhost\\r\\n\\r\\n')")
    sink("s, _ = take(l); s.recv(4096)")
    kill(switch, *workers)
    front("c.sendall(b'more')")
    assert sink("s.recv(64).decode()") == "more"
    assert (counter(switch, "spliced"), counter(switch, "faults")) == (0, 0)
