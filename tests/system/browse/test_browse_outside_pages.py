"""What the window does with the requests of outside pages. The tests send the headers of a browser themselves."""

import http.client
from contextlib import closing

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

    # A page without a referrer gets the images of a server that a local one of that kind has named, and nothing else.
    image = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors", "Sec-Fetch-Dest": "image"}
    assert ask(connect(), "early-image", image) == "reset"
    assert "a.css" in desktop.get(port, "127.0.0.1:8000/assets")
    assert ask(connect(), "image", image) == "shop"
    assert ask(connect(), "script", image | {"Sec-Fetch-Dest": "script"}) == "reset"
    assert ask(connect(), "outside-image", image | {"Referer": "http://allowed.example:7001/"}) == "reset"

    assert seen(shop.path) == ["plain", "body", "chunks", "declined", "trusted", "image"]
    advice = "localhost:8000 from the outside page allowed.example: to allow that, close the window, and open it with"
    wait_until(lambda: advice in shop.app("logs").stdout, lambda: shop.app("logs").stdout)


def test_a_download_arrives_whole_and_ends_no_check(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    _, port = desktop.proxy(shop)
    lines = 2_000_000

    def get(connection, path, headers=None):
        if connection.sock is None:
            connection.sock = desktop.tunnel(port, "127.0.0.1", 8000)
        connection.request("GET", path, headers=headers or {})
        return connection.getresponse()

    # What the proxy has in a pipe when a download is abandoned must not reach the next one.
    for _ in range(3):
        abandoned = http.client.HTTPConnection("127.0.0.1", 8000)
        with closing(abandoned), get(abandoned, f"/download?{lines}") as response:
            assert response.read(1 << 20).startswith(b"000000000\n000000001\n")
            assert desktop.get(port, "localhost:8000") == "shop"  # meanwhile, the download's buffers fill up

    with closing(http.client.HTTPConnection("127.0.0.1", 8000)) as kept:
        is_whole = get(kept, f"/download?{lines}").read() == b"".join(b"%09d\n" % number for number in range(lines))
        assert is_whole

        # The next response is searched for the servers that it names, and the next request is checked.
        assert b"a.css" in get(kept, "/assets").read()
        image = ("Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: no-cors", "Sec-Fetch-Dest: image")
        assert desktop.get(port, "localhost:8000/seen?name=image", *(f"-H{line}" for line in image)) == "shop"
        with pytest.raises(ConnectionResetError):
            get(kept, "/seen?name=outside", OUTSIDE_PAGE)
    assert seen(shop.path) == ["image"]


def test_a_navigation_to_a_stopped_server_gets_a_page(desktop):
    shop = desktop.copy("stopped", ["127.0.0.1 8000", "127.0.0.1 8001"])
    shop.app("up", "-d")
    _, port = desktop.proxy(shop)
    navigation = ["-H", "Sec-Fetch-Mode: navigate", "-H", "Sec-Fetch-Dest: document", "-H", "Accept: text/html"]
    assert desktop.get(port, "localhost:8000") == "stopped"
    shop.app("down", "web")
    assert "<h1>The server has stopped</h1>" in desktop.get(port, "localhost:8000", *navigation)
    assert desktop.get(port, "localhost:8000") == desktop.get(port, "localhost:8002", *navigation) == "nothing"
