"""What the window does with the requests of outside pages. The tests send the headers of a browser themselves."""

import http.client

import pytest

from support.program import wait_until
from system.browse.desktop import ALLOWED, desktop, own_desktop, seen

__all__ = ["desktop", "own_desktop"]

pytestmark = [pytest.mark.slow, pytest.mark.security]

LOCAL_PAGE = {"Origin": "http://localhost:5173"}
OUTSIDE_PAGE = {"Origin": "http://allowed.example:7001"}


def test_each_request_of_a_connection_is_checked(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    _, port = desktop.proxy(shop, env={"APPSWITCH_BROWSE_TRUST": "https://studio.example/, other.example"})

    def connect(host="localhost"):
        connection = http.client.HTTPConnection(host, 8000)
        connection.sock = desktop.tunnel(port, host, 8000)
        return connection

    def ask(connection, name, headers, body=None):
        try:
            connection.request("GET" if body is None else "POST", f"/seen?name={name}", body, headers)
            return connection.getresponse().read().decode()
        except ConnectionResetError:
            connection.close()
            return "reset"

    # A body is no request, and no kind of request ends the checks.
    lookalike = b"GET / HTTP/1.1\r\nOrigin: http://allowed.example\r\n\r\n"
    kept = connect()
    assert ask(kept, "plain", {}) == "shop"
    assert ask(kept, "body", LOCAL_PAGE, lookalike * 50_000) == "shop"
    assert ask(kept, "chunks", LOCAL_PAGE, iter([lookalike, b"\r\n", lookalike * 5000])) == "shop"
    assert ask(kept, "declined", LOCAL_PAGE | {"Upgrade": "websocket"}) == "shop"
    assert ask(kept, "trusted", {"Origin": "https://studio.example"}) == "shop"
    assert ask(kept, "late", {f"X-{number}": "x" * 50_000 for number in range(4)} | OUTSIDE_PAGE) == "reset"

    # A page stays outside when its name is rebound to loopback.
    desktop.lab.records["rebound.example"] = [ALLOWED]
    assert desktop.get(port, "rebound.example:7001") == "allowed"
    desktop.lab.records["rebound.example"] = ["127.0.0.1"]
    assert ask(connect("rebound.example"), "same-origin", {}) == "reset"
    assert ask(connect(), "rebound", {"Origin": "http://rebound.example:8000"}) == "reset"

    assert seen(shop.path) == ["plain", "body", "chunks", "declined", "trusted"]
    advice = "localhost:8000 from the outside page allowed.example: to allow that, close the window, and open it with"
    wait_until(lambda: advice in shop.app("logs").stdout, lambda: shop.app("logs").stdout)
