"""Requests to plain localhost that name a copy's page in Origin or Referer, and HTTP/2 at a copy's URL."""

import importlib.util
import json
import select
import shutil
import socket
import time
from pathlib import Path

import pytest

from appswitch.features.apps.worker.waiting_clients import HEAD_PAUSE
from appswitch.model.apps.opening_http2 import PROMPT
from support import http2, modes
from support.command import python_for_everybody
from support.needs import need, sandboxes
from support.program import wait_until
from support.released import Versions, use
from system.app.fixtures import folder_on
from system.app.focus_laptop import get, hosts, new_laptop
from system.service.killing import kill

__all__ = ["folder_on", "hosts", "new_laptop"]

pytestmark = pytest.mark.slow

SHOP = """
    name = "shop"
    [web]
    run = "SERVER web:3000"
    open = 3000
    [api]
    run = "SERVER web:9000 echo:9001 web:9002"
    open = [9000, 9001]
"""
BLOG = '[web]\nrun = "SERVER web:3000 web:4000"\nopen = [3000, 4000]'
START = b"GET / HTTP/1.1\r\nHost: localhost\r\n"
NAVIGATE, CROSS_SITE = "Sec-Fetch-Mode: navigate", "Sec-Fetch-Site: cross-site"
NOTICE = "a page of this copy uses localhost"
DENY_FIX = """
default = "allow"
[[rule]]
from = { outside = true, ip = "127.0.0.1" }
to = { name = "fix.shop", port = 9000 }
action = "deny"
"""


def origin(label):
    return f"Origin: http://{label}.localhost:3000"


def answer(sock):
    """The body of a successful response, or else the status and the target of a redirect or the body."""
    head, _, body = sock.recv(65536).decode().partition("\r\n\r\n")
    body = head.partition("\r\nLocation: ")[2].partition("\r\n")[0] or body
    return body if " 200 " in head else f"{head.split()[1]} {body}"


def ask(laptop, *headers, port=9000, line="GET / HTTP/1.1", host="localhost", **keywords):
    with laptop.connect(port, **keywords) as sock:
        sock.sendall("\r\n".join([line, f"Host: {host}:{port}", *headers, "", ""]).encode())
        return answer(sock)


def two_copies(laptop, *options):
    """Start `shop`, which has the focus, and `fix.shop` with these options."""
    shop, fix = laptop.folder("shop", SHOP), laptop.folder("fix", SHOP)
    shop.app("up", "-d")
    fix.app("up", "-d", "--as", "fix.shop", *options)
    return shop, fix


def notices(folder):
    return [line for line in folder.app("logs").stdout.splitlines() if NOTICE in line]


def test_a_pages_requests_go_to_its_copy(new_laptop):
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up("--workers", "2")
    shop, fix = two_copies(laptop)
    page, referer = origin("fix-shop"), "Referer: http://acme.fix-shop.localhost:3000/cart"

    assert ask(laptop) == ask(laptop, origin("other")) == ask(laptop, NAVIGATE, "Sec-Fetch-Site: none") == "shop"
    assert ask(laptop, NAVIGATE, CROSS_SITE, "Referer: https://example.com/") == "shop"
    for refusal in (ask(laptop, CROSS_SITE), ask(laptop, CROSS_SITE, NAVIGATE), ask(laptop, "Origin: null")):
        assert (refusal[:3], "<code>appswitch app browse</code>" in refusal) == ("409", True)
    assert ask(laptop, page, host="shop.localhost") == "shop"
    assert notices(fix) == []

    assert ask(laptop, page) == ask(laptop, referer) == ask(laptop, "Origin: null", referer) == "fix.shop"
    assert ask(laptop, "Referer: http://shop.localhost:3000/", page.upper()) == "fix.shop"
    assert ask(laptop, page, host="[::1]", address="::1") == ask(laptop, page, host="127.0.0.1") == "fix.shop"
    assert ask(laptop, page, line="OPTIONS / HTTP/1.1") == ask(laptop, page, line="GET / HTTP/1.0") == "fix.shop"
    form = ask(laptop, page, NAVIGATE, line="POST /Cart?id=1 HTTP/1.1")
    assert form == "307 http://fix-shop.localhost:9000/Cart?id=1"
    [notice] = wait_until(lambda: notices(fix), lambda: "the notice")
    assert ("`appswitch app browse`" in notice, notices(shop)) == (True, [])

    assert ask(laptop, origin("shop"), NAVIGATE) == "shop"  # localhost leads there anyway

    # A page's connections stay with its copy when the focus moves.
    websocket, plain = laptop.connect(9000), laptop.connect(9000)
    websocket.sendall(START + f"{origin('shop')}\r\nUpgrade: websocket\r\n\r\n".encode())
    assert (answer(websocket), get(plain)) == ("shop", "shop")
    fix.app("focus")
    assert (plain.recv(1), get(websocket)) == (b"", "shop")
    assert (ask(laptop), ask(laptop, origin("shop")), ask(laptop, page, port=9002)) == ("fix.shop", "shop", "fix.shop")
    assert "503 AppSwitch: A page of shop" in ask(laptop, origin("shop"), port=9002)  # only the focus forwards it

    # The notice comes once in each run of the copy, whatever restarts meanwhile.
    kill(laptop.host, "worker-0", "worker-1")
    laptop.host.cli("up", "--upgrade")
    fix.app("restart")
    assert ask(laptop, page) == "fix.shop"
    assert len(notices(fix)) == len(notices(shop)) == 1
    fix.app("down")
    fix.app("up", "-d", "--as", "fix.shop")
    earlier = notices(fix)
    assert ask(laptop, page) == "fix.shop"
    wait_until(lambda: len(notices(fix)) == len(earlier) + 1, lambda: f"a new notice: {notices(fix)}")


def test_heads_and_http2_are_awaited_only_where_they_matter(new_laptop):
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up("--workers", "1")
    grpc = install_grpc(laptop)
    text = f'{SHOP}[greeter]\nrun = "SERVER http2:9003"\nopen = 9003\n'
    text += f'[grpc]\nrun = "{" ".join(grpc)} serve 50051"\nopen = 50051'
    shop = laptop.folder("shop", text)
    shop.app("up", "-d")
    assert ask(laptop) == "shop"
    assert laptop.say(9001, http2.OPENING) == f"shop {http2.OPENING.decode()}"
    started = time.monotonic()
    assert laptop.say(9001, START) == f"shop {START.decode()}"
    assert "close" not in laptop.say(9001, START + b"Sec-Fetch-Site: cross-site\r\n\r\n")
    assert time.monotonic() - started < HEAD_PAUSE
    fix = laptop.folder("fix", text)
    fix.app("up", "-d", "--as", "fix.shop")

    def in_pieces(*pieces):
        with laptop.connect(9000) as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for piece in pieces:
                assert not select.select([sock], [], [], 0)[0]
                sock.sendall(piece)
                laptop.get()  # lets the worker see this piece alone
            return answer(sock)

    page = f"{origin('fix-shop')}\r\n".encode()
    assert in_pieces(*(bytes([byte]) for byte in START + page + b"\r\n")) == "fix.shop"
    assert in_pieces(START, b"Referer: http://shop.localhost/\r\n", page, b"\r\n") == "fix.shop"
    assert in_pieces(START, page, b"Sec-Fetch-Mode: navigate\r\n\r\n").startswith("307")
    cookie = "Cookie: " + "x" * 40_000
    assert (ask(laptop, origin("fix-shop"), cookie), ask(laptop, cookie)[:3]) == ("fix.shop", "409")

    # A browser's request that follows the focus is made the last of its connection, and keeps its body.
    def assert_is_last(head):
        with laptop.connect(9001) as sock:
            sock.sendall(head + b"Connection: keep-alive\r\n\r\nbody")
            sock.shutdown(socket.SHUT_WR)
            assert sock.makefile("rb").read().replace(b"shop ", b"") == head + b"Connection: close\r\n\r\nbody"

    assert_is_last(START + b"Sec-Fetch-Site: none\r\n")

    # Clients that never end their head are refused, and other protocols do not wait.
    paused, closed = laptop.connect(9001), laptop.connect(9001)
    paused.sendall(START)
    started = time.monotonic()
    closed.sendall(START)
    closed.shutdown(socket.SHUT_WR)
    assert (answer(closed)[:3], laptop.say(9001, b"\0")) == ("409", "shop \0")
    assert laptop.say(9001, b"GET / HTTP/1.0\r\n\r\n").startswith("shop GET")
    assert time.monotonic() - started < HEAD_PAUSE
    assert answer(paused)[:3] == "409"

    check_http2(laptop)
    check_a_late_client_of_http2(laptop, shop)
    assert call(laptop, grpc, "fix-shop.localhost", "shop.localhost", "localhost") == ["fix.shop", "shop", "shop"]

    # A stopped copy's URL and pages do not fall to the one that is left.
    fix.app("down")
    wait_until(lambda: "not running" in ask(laptop, origin("fix-shop")), lambda: "the end of the copy")
    refusal, plain = call(laptop, grpc, "fix-shop.localhost", "localhost")
    assert (refusal.split()[0], "fix.shop is not running" in refusal, plain) == ("UNAVAILABLE", True, "shop")
    assert_is_last(START + f"{CROSS_SITE}\r\n".encode())


def install_grpc(laptop):
    """Return the command of src/grpc_peer.py, which is copied with its libraries to where every user can read it."""
    base = laptop.host.base
    shutil.copytree(Path(importlib.util.find_spec("grpc").origin).parent, base / "grpc")
    shutil.copy(importlib.util.find_spec("typing_extensions").origin, base)
    return [python_for_everybody(), shutil.copy(Path(__file__).with_name("src") / "grpc_peer.py", base)]


def call(laptop, grpc, *hosts):
    client = laptop.host.start([*grpc, "call", "50051", *hosts], "grpc", modes.ORDINARY)
    assert client.wait() == 0, client
    return client.output().splitlines()


def check_http2(laptop):
    def echo(sock, data):
        """Send the rest, and return the copy's name and all that it has got."""
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)
        name, _, rest = sock.makefile("rb").read().partition(b" ")
        return name.decode(), rest.replace(name + b" ", b"")

    for host, name in (("fix-shop.localhost:9001", "fix.shop"), ("localhost", "shop"), ("example.com", "shop")):
        data = http2.OPENING + http2.request(host)
        assert echo(laptop.connect(9001), data) == (name, data)

    # This client waits for SETTINGS, and then for an upgrade. The server must not see its acknowledgement.
    waiting, request = laptop.connect(9001), http2.request("fix-shop.localhost")
    waiting.sendall(http2.OPENING)
    assert waiting.recv(100) == PROMPT
    laptop.host.cli("up", "--upgrade")
    assert echo(waiting, http2.ACK + request) == ("fix.shop", http2.OPENING + request)


def check_a_late_client_of_http2(laptop, focused):
    """The focused server greets the stand-in of a silent client, which must still be free to name another copy."""
    with laptop.connect(9003) as late:
        ended = focused.path / "ended"
        wait_until(lambda: ended.exists() or select.select([late], [], [], 0)[0], lambda: "the end of the stand-in")
        late.sendall(http2.OPENING + http2.request("fix-shop.localhost"))
        late.shutdown(socket.SHUT_WR)
        assert late.makefile("rb").read().startswith(PROMPT + b"fix.shop ")


@pytest.mark.not_in("restart", reason="it starts a new switch itself, which learns the copies from the next `app up`")
def test_a_page_never_reaches_another_copy_of_its_application(new_laptop, hosts):
    laptop = new_laptop(modes.MODES[1])
    host = laptop.host
    host.up()
    shop, mine, blog = laptop.folder("shop", SHOP), laptop.folder("mine", SHOP), laptop.folder("blog", BLOG)
    shop.app("up", "-d")
    blog.app("up", "-d")
    mine.app("up", "-d", "--as", "mine", "web")
    tool = host.start(
        [str(host._command(modes.ORDINARY)), "run", "--forward", "--", *laptop.server.split(), "web:7000"],
        "tool",
        modes.ORDINARY,
        {"APPSWITCH_APP": "tool"},
    )
    hosts.callback(tool.stop)
    wait_until(lambda: laptop.say(7000, START + b"\r\n").endswith("tool"), lambda: f"the forwarded port: {tool}")

    def check(refusal):
        assert ask(laptop, origin("mine")).startswith(f"503 AppSwitch: A page of mine has made this request, {refusal}")
        assert [ask(laptop, origin("mine"), port=port) for port in (4000, 7000)] == ["blog", "tool"]
        assert ask(laptop, origin("blog")) == "shop"

    check("but its port 9000 is not open now")
    assert "is in use" in blog.app("up", "-d", "--as", "mine", status=1).stderr  # this must not make it a blog
    check("but its port 9000 is not open now")
    mine.app("up", "-d", "--as", "mine")
    assert ask(laptop, origin("mine")) == "mine"
    mine.app("down", "api")
    check("but its port 9000 is not open now")
    mine.app("down")
    wait_until(lambda: "not running" in ask(laptop, origin("mine")), lambda: "the end of the copy")
    host.cli("up", "--upgrade")
    check("but that copy is not running")

    # A new switch learns of the stopped copies from the next command.
    tool.terminate()
    shop.app("down", "--all")
    host.cli("down")
    host.up()
    shop.app("up", "-d")
    assert (ask(laptop, origin("mine"))[:3], ask(laptop, origin("blog"))) == ("503", "shop")


@pytest.mark.extended
def test_the_worktrees_of_a_procfile_are_one_application(new_laptop):
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up()
    shop = laptop.folder("shop", None)
    shop.write("Procfile", f"web: {laptop.server} web:9000\n")
    for words in ("init", "add .", "commit -m first", "worktree add ../fix"):
        argv = [need("git"), "-c", "user.name=Ann", "-c", "user.email=ann@example.invalid", *words.split()]
        assert laptop.host.start(argv, "git", modes.ORDINARY, cwd=shop.path).wait() == 0
    fix = laptop.folder("fix", None)
    shop.app("up", "-d")
    fix.app("up", "-d")
    assert (ask(laptop), ask(laptop, origin("fix-shop"))) == ("shop", "fix.shop")
    fix.app("down")
    assert ask(laptop, origin("fix-shop")).startswith("503")


@pytest.mark.security
def test_a_page_gives_no_access_beyond_its_copys_url(new_laptop):
    laptop = new_laptop(modes.MODES[2])
    host = laptop.host
    host.up()
    two_copies(laptop)
    page = origin("fix-shop")
    assert ask(laptop, page) == "fix.shop"
    assert [ask(laptop, page, uid=uid)[:3] for uid in (0, modes.ORDINARY.uid + 1)] == ["404", "404"]
    assert ask(laptop, page, host="example.com").startswith("404")

    (host.base / "policy.toml").write_text(DENY_FIX)
    host.cli("policy", "apply", str(host.base / "policy.toml"))
    assert (ask(laptop, page)[:3], ask(laptop, host="fix-shop.localhost")[:3], ask(laptop)) == ("403", "403", "shop")


@pytest.mark.security
def test_a_confined_copy_answers_for_localhost_only_with_the_focus(new_laptop):
    sandboxes()
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up()
    _, fix = two_copies(laptop, "--sandbox", "--read", laptop.server.split()[-1])
    refusal = ask(laptop, origin("fix-shop"))
    assert (refusal[:3], "`appswitch app browse`" in refusal) == ("403", True)
    assert ask(laptop, origin("fix-shop"), NAVIGATE) == refusal
    assert ask(laptop, host="fix-shop.localhost") == "fix.shop"
    wait_until(lambda: notices(fix), lambda: "the notice")
    fix.app("focus")
    assert (ask(laptop, origin("fix-shop")), ask(laptop, origin("shop"))) == ("fix.shop", "shop")


def test_copies_of_a_released_version_are_kept_apart_without_a_restart(new_laptop, appswitch_command, public):
    laptop = new_laptop(modes.MODES[1])
    host = laptop.host
    use(host, Versions(appswitch_command, public).released)
    host.up()
    shop, mine = laptop.folder("shop", SHOP), laptop.folder("mine", SHOP)
    shop.app("up", "-d")
    mine.app("up", "-d", "--as", "mine")
    use(host, appswitch_command)

    def pids():
        return [row["pid"] for row in json.loads(shop.app("ps", "--all", "-o", "json").stdout)]

    before = pids()
    shop.app("up", "-d")
    host.cli("up", "--upgrade")
    assert ask(laptop, origin("mine")) == "mine"
    wait_until(lambda: notices(mine), lambda: "the notice of the released runner")
    shop.app("up", "-d")
    assert pids() == before
    mine.app("down")
    assert ask(laptop, origin("mine")).startswith("503")
