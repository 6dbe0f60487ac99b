"""Who gets the page of `appswitch ui`."""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import closing
from http.cookies import SimpleCookie
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from support.modes import MYSELF, ORDINARY
from system.api.shop import Shop, fetch
from system.service.acting import start_actor

pytestmark = pytest.mark.security


class Visit(NamedTuple):
    port: int
    link: str
    next_link: str
    path: str
    cookie: str


@pytest.fixture(scope="module")
def visit(shop: Shop) -> Iterator[Visit]:
    with shop.ui() as (program, link):
        parts = urlsplit(link)
        assert parts.port
        [cookie] = SimpleCookie(fetch(parts.port, f"/?{parts.query}")[0].headers["Set-Cookie"]).values()
        assert (cookie["samesite"], cookie["httponly"]) == ("Strict", True)
        assert len(cookie["path"]) > 16
        another = program.wait_output(r"another: \S+(/\?\S+)\n")[1]
        yield Visit(parts.port, f"/?{parts.query}", another, cookie["path"], f"{cookie.key}={cookie.value}")
        assert (program.terminate(), program.errors()) == (-signal.SIGTERM, "")


def test_a_link_works_once(visit: Visit) -> None:
    for link in (visit.link, "/", "/?secret=", "/?secret=%C3%A4"):
        response, _ = fetch(visit.port, link)
        assert (response.status, response.headers["Set-Cookie"]) == (403, None)
    assert [fetch(visit.port, visit.next_link)[0].status for _ in range(2)] == [200, 403]


@pytest.mark.parametrize("name", ["", "main.js", "v1/services"])
def test_cookie_host_and_origin_must_be_right(visit: Visit, name: str) -> None:
    def status(**headers: str) -> int:
        return fetch(visit.port, visit.path + name, **{"Cookie": visit.cookie} | headers)[0].status

    assert status() == status(Host="localhost:1", Origin="http://localhost:1", Cookie=f"a=b; {visit.cookie}") == 200
    assert {status(Cookie=cookie) for cookie in ("", visit.cookie[:-1], "appswitch=\xe4")} == {403}
    assert {status(Host=host) for host in ("", f"site.test:{visit.port}", "localhost.site.test")} == {403}
    assert {status(Origin=origin) for origin in ("null", "http://site.test", "http://127.0.0.1:1")} == {403}


def test_it_serves_only_what_the_page_needs(visit: Visit) -> None:
    for name in ("../site.py", "v1/keys"):
        assert fetch(visit.port, visit.path + name, Cookie=visit.cookie)[0].status == 404
    assert fetch(visit.port, visit.path, "POST", Cookie=visit.cookie)[0].status == 405
    response, _ = fetch(visit.port, visit.path, Cookie=visit.cookie)
    assert "default-src 'self'" in response.headers["Content-Security-Policy"]


def test_it_holds_the_port_of_one_address_only(visit: Visit, shop: Shop) -> None:
    socket.create_server(("127.0.0.2", visit.port)).close()
    assert "choose another port" in shop.switch.control("ui", "--port", str(visit.port), status=1).stderr


@pytest.mark.skipif(MYSELF.uid != 0, reason="two users are needed")
def test_the_command_line_of_the_browser_admits_no_other_user(shop: Shop, actor_file: Path, python: str) -> None:
    with shop.ui(BROWSER="/bin/echo browser %s") as (program, link):
        address = program.wait_output(r"browser (\S+)\n")[1]
        assert urlsplit(link).query.removeprefix("secret=") not in address
        port = urlsplit(address).port
        assert port
        with socket.socket() as sock:
            os.fchown(sock.fileno(), ORDINARY.uid, -1)
            sock.connect(("127.0.0.1", port))
            sock.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert sock.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 403"
        with closing(start_actor(shop.switch, actor_file.parent, python, options=["--host-port", str(port)])) as actor:
            assert actor.errno(f"call('127.0.0.1', {port})") is not None
        assert fetch(port, "/", Host="site.test")[0].status == 403
        assert [fetch(port, "/")[0].headers["Refresh"] for _ in range(2)] == [f"0; url={link}", None]
