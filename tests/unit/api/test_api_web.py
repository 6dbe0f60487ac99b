"""The HTTP server's limits, and what the routes make of a request."""

import itertools
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from appswitch.control.paths import RunDir
from appswitch.switch.api import routes, server, web
from appswitch.util.text import listen_address
from support.program import DEADLINE, wait_until


def answer(request: web.HttpRequest) -> web.Response:
    if request.path == "/error":
        raise RuntimeError("a secret")
    return web.Response(itertools.repeat(b"") if request.path == "/stream" else b"fine")


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind("")
        sock.listen()
        yield sock


@pytest.fixture
def address(listener: socket.socket) -> Iterator[bytes]:
    thread = threading.Thread(target=web.HttpServer({listener: answer}).serve)
    thread.start()
    yield listener.getsockname()
    listener.shutdown(socket.SHUT_RDWR)
    thread.join()


def connect(address: bytes) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.connect(address)
    sock.settimeout(DEADLINE)
    return sock


def status(address: bytes, request: bytes = b"GET / HTTP/1.1\r\n\r\n") -> int:
    with connect(address) as sock:
        with suppress(ConnectionError):
            sock.sendall(request)
        return int(sock.recv(100).split()[1])


def test_a_malformed_request_is_refused(address: bytes) -> None:
    assert status(address, b"GET / HTTP/1.0\n\n") == 200
    assert status(address, b"good morning to you\r\n\r\n") == 400
    assert status(address, b"GET /" + b"x" * web.MAX_HEAD_SIZE) == 431


def test_targets_and_headers_are_parsed_as_rfc_9112_says(address: bytes) -> None:
    request = web.parse(b"GET http://x:1/v1/policy?a=b HTTP/1.1\r\nHost: x\r\nORIGIN: a\r\nOrigin: b\r\n\r\n")
    assert (request.path, request.query, request.headers["origin"]) == ("/v1/policy", "a=b", "a, b")
    assert status(address, b"GET / HTTP/1.1\r\nHost : x\r\n\r\n") == 400


def test_connections_per_user_are_limited(address: bytes) -> None:
    with ExitStack() as stack:
        for _ in range(web.MAX_CONNECTIONS_PER_PEER):
            stack.enter_context(connect(address))
        assert status(address) == 503
    wait_until(lambda: status(address) == 200, lambda: "room again")


def test_a_request_that_never_ends_is_cut_off(address: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web, "CLIENT_TIMEOUT", 0.2)
    with connect(address) as sock, pytest.raises(ConnectionError):
        wait_until(lambda: not sock.send(b"x"), lambda: "the end of the connection")


def test_the_server_ends_after_its_last_client(listener: socket.socket) -> None:
    thread = threading.Thread(target=web.HttpServer({listener: answer}).serve, args=(0.01,), daemon=True)
    with connect(listener.getsockname()) as sock:
        sock.sendall(b"GET /stream HTTP/1.1\r\n\r\n")
        thread.start()
        assert sock.recv(1000).startswith(b"HTTP/1.1 200")
        thread.join(0.1)
        assert thread.is_alive()
    thread.join(DEADLINE)
    assert not thread.is_alive()


@pytest.mark.parametrize(
    ("target", "code", "words"),
    [
        ("/v1/nothing", 404, "/openapi.json"),
        ("/v1/ports/http", 400, "from 1 to 65535"),
        ("/v1/status?op=down", 400, "unknown parameter 'op'"),
        ("/v1/keys?action=add", 400, "unknown parameter 'action'"),
        ("/v1/traffic?all_hosts=perhaps", 400, "true or false"),
        ("/v1/traffic?seconds=1&seconds=2", 400, "twice"),
        ("/v1/flows?verdict=good", 400, "allowed"),
    ],
)
def test_an_invalid_request_gets_an_error_with_the_cause(target: str, code: int, words: str) -> None:
    path, _, query = target.partition("?")
    with pytest.raises(web.HttpRefusal, match=words) as refusal:
        routes.find(path, query)
    assert refusal.value.status == code


@seed(1)
@given(st.sampled_from(routes.ROUTES), st.binary(max_size=30), st.binary(max_size=30))
def test_any_bytes_are_refused_or_give_known_arguments(route: routes.ApiRoute, value: bytes, header: bytes) -> None:
    name = route.parameters[-1].name if route.parameters else ""
    with suppress(web.HttpRefusal):
        request = web.parse(f"GET {route.path}?{name}=".encode() + value + b" HTTP/1.1\r\n" + header + b"\r\n\r\n")
        found, arguments = routes.find(request.path, request.query)
        assert arguments.keys() <= {parameter.key or parameter.name for parameter in found.parameters}


def test_the_listen_address_defaults_to_loopback() -> None:
    assert {listen_address.canonical(text) for text in ("9742", ":9742", "LocalHost:09742")} == {"127.0.0.1:9742"}
    assert listen_address.parse("[::]:1") == ("::", 1)
    assert listen_address.parse("0.0.0.0:1") == ("0.0.0.0", 1)
    assert not any(map(listen_address.parse, ("", "0", "65536", "::1", "web:80", "127.0.0.1", "http://127.0.0.1:1")))


def test_a_head_request_gets_no_body(address: bytes) -> None:
    with connect(address) as sock, sock.makefile("rb") as reply:
        sock.sendall(b"HEAD / HTTP/1.1\r\n\r\n")
        head, _, body = reply.read().partition(b"\r\n\r\n")
    assert (b"Content-Length: 4" in head, body) == (True, b"")


def test_an_internal_error_is_logged_and_not_shown(address: bytes, caplog: pytest.LogCaptureFixture) -> None:
    with connect(address) as sock, sock.makefile("rb") as reply:
        sock.sendall(b"GET /error HTTP/1.1\r\n\r\n")
        text = reply.read().decode()
    assert text.startswith("HTTP/1.1 500")
    assert ("a secret" in text, "a secret" in caplog.text) == (False, True)


def test_a_head_is_not_read_after_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web, "CLIENT_TIMEOUT", 0)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(b"GET / HTTP/1.1\r\n\r\n")
        with pytest.raises(TimeoutError):
            web._receive_head(ours)


@pytest.mark.security
def test_the_metrics_port_tells_strangers_no_cause_of_an_outage(tmp_path: Path) -> None:
    port = server.MetricsPort(partial(server._ask, RunDir(str(tmp_path)), 0))
    with pytest.raises(web.HttpRefusal, match=r"^the switch does not answer: see its log$") as caught:
        port.answer(web.parse(b"GET /metrics HTTP/1.1\r\n\r\n"))
    assert caught.value.status == 503
