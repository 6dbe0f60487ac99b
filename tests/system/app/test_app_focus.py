"""The focus: where plain localhost leads, `app focus`, forwarded ports, and `expose` in several copies."""

import json
import socket

import pytest

from support import modes
from support.program import wait_until
from support.released import Versions, use
from system.app.fixtures import folder_on
from system.app.focus_laptop import get, hosts, new_laptop
from system.service.killing import kill

__all__ = ["folder_on", "hosts", "new_laptop"]

pytestmark = pytest.mark.extended

SHOP = """
    [web]
    run = "SERVER web:3000 echo:3001 greet:3002"
    open = [3000, 3001, 3002]
    [db]
    run = "SERVER echo:5432 greet:3306 echo:6379"
    expose = "127.0.0.1:5432:5432"
"""
WEB = '[web]\nrun = "SERVER web:3000"\nopen = 3000'
UNRECOGNIZED_NAME = b"\x15\3\3\0\2\2\x70"


def test_up_warns_of_an_exposed_port_whose_server_listens_only_on_loopback(new_laptop):
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up()
    shop = laptop.folder("shop", '[web]\nrun = "SERVER web:3000"\nexpose = ["8080:3000", "127.0.0.1:8081:3000"]')
    started = shop.app("up", "-d")
    [warning] = [line for line in (started.stdout + started.stderr).splitlines() if "nothing answers" in line]
    assert "port 8080 of the host" in warning
    assert "have it listen on 0.0.0.0" in warning


def test_ps_shows_the_addresses_of_exposed_ports(new_laptop):
    laptop = new_laptop(modes.MODES[1])
    laptop.host.up()
    shop = laptop.folder("shop", WEB + '\nexpose = ["8080:3000", "127.0.0.1:8081:3000"]')
    shop.app("up", "-d")
    assert sorted(shop.ps()["web"]["published"]) == ["0.0.0.0:8080", "127.0.0.1:8081", "[::]:8080"]
    cells = dict(zip(*map(str.split, shop.app("ps").stdout.splitlines()), strict=False))
    assert "0.0.0.0:8080" in cells["PUBLISHED"]
    assert cells["FOCUS"] == "localhost:3000"


def test_localhost_follows_the_focus(new_laptop):
    laptop = new_laptop(modes.MODES[2])
    host = laptop.host
    host.up("--workers", "2")
    shop, fix = laptop.folder("shop", SHOP), laptop.folder("fix", SHOP)
    for folder in (shop, fix):
        folder.write(".env", "AUTH=http://localhost:3000/in\nDB=pg://localhost:3000\nMAIL=http://localhost:30001")
    first, second = shop.app("up", "-d").stderr, fix.app("up", "-d", "--as", "fix.shop").stderr
    assert "port 5432 of this host leads to shop" in second
    assert ("also at localhost:3000," in first, "AUTH" in first) == (True, False)
    assert (second.count("localhost:3000 in AUTH leads"), "also at localhost" in second) == (1, False)

    # The first copy has the focus, for every protocol and for its own user alone.
    spare = laptop.connect(3000)  # as a browser opens them in advance
    assert [laptop.get(name) for name in ("localhost:3000", "127.0.0.1", "0.0.0.0")] == ["shop"] * 3
    assert laptop.get("[::1]", address="::1") == "shop"
    assert [laptop.say(3001, data) for data in (b"\x16\0", b"hello")] == ["shop \x16\0", "shop hello"]
    names = (None, "localhost", "fix-shop.localhost", "a.fix.shop.localhost")
    assert [laptop.tls(name) for name in names] == [b"shop", b"shop", b"fix.shop", b"fix.shop"]
    assert laptop.tls("other.localhost") == laptop.tls("example.com") == UNRECOGNIZED_NAME
    assert laptop.tls("shop.localhost", uid=0) == laptop.tls("localhost", uid=0) == UNRECOGNIZED_NAME
    assert [laptop.say(3002, b"") for _ in range(2)] == ["shop greets 1\n", "shop greets 2\n"]
    assert get(spare, "fix-shop.localhost") == "fix.shop"
    assert (laptop.get("example.com"), laptop.get("other.localhost"), laptop.get(uid=0)) == (404, 404, 404)
    assert laptop.tls(None, uid=0) == b"HTTP/1.1"
    assert (laptop.say(5432, b"."), laptop.say(3306, b"")) == ("shop .", "ConnectionRefusedError")

    plain, named, session = laptop.connect(3000), laptop.connect(3000), laptop.connect(3001)
    assert (get(plain), get(named, "shop.localhost")) == ("shop", "shop")
    session.sendall(b"\0")
    assert session.recv(100) == b"shop \0"
    kill(host, "worker-0", "worker-1")
    with host.namespace.call(lambda: socket.create_server(("127.0.0.1", 6379))):
        done = fix.app("focus")
    assert "port 6379 does not lead to fix.shop, because it is taken by another program" in done.stderr
    assert "localhost:3306   fix.shop/db" in done.stdout

    def check_focus():
        assert (laptop.get(), laptop.say(5432, b".")) == ("fix.shop", "fix.shop .")
        assert laptop.say(3306, b"").startswith("fix.shop greets")

    assert laptop.say(3306, b"GET / HTTP/1.0\r\n\r\n").startswith("fix.shop greets")  # a stray browser
    check_focus()
    assert plain.recv(1) == b""  # so that a reload shows the other copy
    session.sendall(b"\0")
    assert (get(named, "shop.localhost"), session.recv(100)) == ("shop", b"shop \0")
    rows = fix.ps()
    assert (rows["db"]["focused"], rows["db"]["localhost"], shop.ps()["db"]["focused"]) == (True, [3306, 5432], False)

    # A port that it binds later is forwarded too, but not to other users or for unknown hosts.
    assert get(laptop.connect(3000), path="/listen/9229") == "fix.shop"
    wait_until(lambda: laptop.say(9229, b"\0") == "fix.shop \0", lambda: "the new port")
    assert laptop.say(9229, b"\0", uid=0).startswith("HTTP/1.1 400")
    assert [laptop.get(name, 9229, uid=0) for name in ("localhost", "fix-shop.localhost")] == [404, 404]
    assert laptop.get("example.com", 9229) == 404
    assert laptop.say(6379, b"\0") == "ConnectionRefusedError"  # the host's server may be restarting

    kill(host, "worker-0", "worker-1")
    host.cli("up", "--upgrade")
    check_focus()
    fix.app("restart")
    wait_until(lambda: laptop.say(3306, b"").startswith("fix.shop"), lambda: "the forwarded port")
    check_focus()
    fix.app("down", "db")
    assert laptop.say(5432, b".") == "ConnectionRefusedError"  # never the other copy's database
    fix.app("up", "-d", "--as", "fix.shop")

    ports = json.loads(shop.app("focus", "fix-shop", "--no-forward", "-o", "json").stdout)
    assert [row["port"] for row in ports] == [3000, 3001, 3002, 5432]
    assert (laptop.get(), laptop.say(3306, b"")) == ("fix.shop", "ConnectionRefusedError")
    assert "choose one of fix.shop, shop" in shop.app("focus", "other", status=1).stderr

    fix.app("down", "web")
    assert (laptop.get(), laptop.get("fix.shop.localhost"), laptop.get("other.localhost")) == (503, 503, 404)
    fix.app("down")
    wait_until(lambda: laptop.say(5432, b".") == "shop .", lambda: "the exposed port to return")
    assert (laptop.get(), laptop.get("acme.shop.localhost"), laptop.get("fix.shop.localhost")) == ("shop", "shop", 503)
    assert laptop.tls("fix.shop.localhost") == UNRECOGNIZED_NAME
    assert "fix.shop is not running" in fix.app("focus", status=1).stderr


def test_the_focus_and_the_names_of_copies_outlast_an_upgrade(new_laptop, appswitch_command, public):
    laptop = new_laptop(modes.MODES[1])
    host = laptop.host
    use(host, Versions(appswitch_command, public).released)
    first, second = laptop.folder("shop", WEB), laptop.folder("fix", WEB)
    host.up()
    first.app("up", "-d")
    use(host, appswitch_command)
    assert second.app("up", "-d", "--as", "fix.shop").stdout.split() == ["http://fix-shop.localhost:3000"]
    host.cli("up", "--upgrade")
    assert laptop.get() == "shop"
    first.app("restart")  # its only part: the runner keeps its rank
    assert laptop.get() == "shop"

    # The full name wins a collision, and another project has its own ports.
    other = laptop.folder("fix-shop", WEB.replace("web:3000", "web:3000 web:4000").replace("= 3000", "= [3000, 4000]"))
    other.app("up", "-d")
    assert (laptop.get("fix-shop.localhost"), laptop.get(), laptop.get(port=4000)) == ("fix-shop", "shop", "fix-shop")
    assert second.ps()["web"]["links"] == ["http://fix.shop.localhost:3000"]

    plain = laptop.connect(3000)
    assert get(plain) == "shop"
    second.app("focus")
    assert (plain.recv(1), laptop.get(), laptop.get(port=4000)) == (b"", "fix.shop", "fix-shop")

    # A new switch learns the names of stopped copies.
    for folder in (first, second, other):
        folder.app("down")
    host.cli("down")
    host.up()
    first.app("up", "-d")
    assert (laptop.get("acme.shop.localhost"), laptop.get("acme.fix.shop.localhost")) == ("shop", 503)
