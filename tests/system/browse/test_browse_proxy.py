"""The life of the proxy of `app browse`, its profiles, and what the command says. A fake takes the browser's place."""

import os
import resource
import select
import shutil
import signal
import socket
from contextlib import ExitStack

import pytest

from support import constants, released, squid
from support.program import DEADLINE, wait_until
from support.sshd import write_script
from system.browse.desktop import ALLOWED, desktop, own_desktop, roots_desktop, socks_request

__all__ = ["desktop", "own_desktop", "roots_desktop"]

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

PAGE = "http://localhost:8000/"


def wait_for_no_proxy(desktop):
    def left():
        return desktop.processes("appswitch-socks") + desktop.dialers()

    wait_until(lambda: not left(), lambda: f"the end of {left()}")


def kill(pid):
    pidfd = os.pidfd_open(pid)
    os.kill(pid, signal.SIGKILL)
    assert select.select([pidfd], [], [], DEADLINE)[0]
    os.close(pidfd)


def test_the_proxy_lives_as_long_as_its_browser_and_blocks_nothing(desktop):
    shop = desktop.copy("shop")
    desktop.install_fake("chromium")
    assert "shop is not running" in desktop.browse(shop, status=1).stderr
    started = shop.app("up", "-d")
    assert started.stdout == "http://shop.localhost:8000\n"
    assert "for a window whose localhost is shop's, run `appswitch app browse`\n" in started.stderr
    assert desktop.browse(shop).stdout == "opened http://localhost:8000 in the window of shop\n"
    browser = desktop.fake_started()
    assert desktop.get(browser["port"], PAGE) == "shop"
    assert list(shop.ps()) == ["web"]

    shop.app("down")
    desktop.host.control("down", status=0)
    assert desktop.get(browser["port"], PAGE) == "nothing"
    assert not desktop.host.is_up()
    desktop.host.up("--workers", "1")
    shop.write("app.toml", f'[site]\nrun = "{desktop.python} -S serve.py ::1 8000"\nready = 8000')
    shop.app("up", "-d")
    assert desktop.get(browser["port"], PAGE) == "shop"

    os.kill(browser["pid"], signal.SIGTERM)
    wait_for_no_proxy(desktop)
    assert [row["part"] for row in desktop.host.ask("ps")] == ["site"]


@pytest.mark.extended
def test_the_window_survives_kills_and_an_upgrade(desktop):
    shop = desktop.copy("shop")
    desktop.install_fake("firefox")
    shop.app("up", "-d")
    desktop.browse(shop, browser="firefox")
    port = desktop.fake_started()["port"]

    kill(*desktop.dialers())
    assert desktop.get(port, PAGE) == "shop"
    desktop.host.control("up", "--upgrade", status=0)
    assert desktop.get(port, PAGE) == "shop"
    desktop.host.restart()
    assert desktop.get(port, PAGE) == "shop"

    kill(shop.runner())
    wait_until(lambda: not desktop.dialers(), lambda: "the dialer to exit with its runner")
    shop.app("up", "-d")
    assert desktop.get(port, PAGE) == "shop"

    kill(*desktop.processes("appswitch-socks"))
    with desktop.host.namespace.call(lambda: socket.create_server(("127.0.0.1", port))):
        assert "which another program has taken" in desktop.browse(shop, browser="firefox", status=1).stderr
    assert desktop.proxy(shop)[1] == port
    assert desktop.get(port, PAGE) == "shop"


@pytest.mark.extended
def test_a_window_does_not_keep_a_failed_copy_up(desktop):
    shop = desktop.copy("shop")
    foreground = shop.start("up", "--as", "review")
    wait_until(lambda: "run `appswitch app browse --as review`" in foreground.errors(), lambda: str(foreground))
    shop.app("up", "-d", "--as", "review")
    desktop.proxy(shop)
    kill(shop.ps()["web"]["pid"])
    wait_until(lambda: not desktop.host.ask("ps"), lambda: f"the end of {desktop.host.ask('ps')}")


@pytest.mark.extended
def test_a_dialer_starts_no_switch(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    _, port = desktop.proxy(shop)
    [dialer] = desktop.dialers()
    desktop.host.control("down", "--force", status=0)
    kill(dialer)
    wait_until(lambda: desktop.get(port, PAGE) and "switch is down" in shop.app("logs").stdout, lambda: "the reason")
    assert not desktop.host.is_up()
    desktop.host.up("--workers", "1")
    assert desktop.get(port, PAGE) == "shop"


@pytest.mark.extended
def test_thousands_of_connections_pass(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    _, port = desktop.proxy(shop)
    desktop.lab.serve(ALLOWED, 7002)
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    request = b"\5\1\0" + b"\5\1\0\1" + socket.inet_aton(ALLOWED) + (7002).to_bytes(2)
    with ExitStack() as stack:
        socks = [stack.enter_context(desktop.connect(port)) for _ in range(2000)]
        for number, sock in enumerate(socks):
            sock.sendall(request + b"%4d" % number)
        for number, sock in enumerate(socks):
            with sock.makefile("rb") as stream:
                assert stream.read(16) == b"\5\0\5\0\0\1" + bytes(6) + b"%4d" % number


def test_prune_removes_the_profiles_of_removed_folders(desktop):
    home, shop, fix = desktop.host.work, desktop.copy("shop"), desktop.copy("fix")
    desktop.install_fake("chromium")
    desktop.install_fake("firefox", "snap run firefox")
    for copy in (shop, fix):
        copy.app("up", "-d")
        for browser in ("chromium", "firefox"):
            desktop.browse(copy, browser=browser)

    def profiles():
        folders = home / ".local/state/appswitch/browsers", home / "snap/firefox/common/appswitch"
        return sorted(path.name.partition("-")[0] for folder in folders for path in folder.iterdir())

    shutil.rmtree(fix.path)
    assert f"the browser profile of fix ({fix.path}) is in use" in shop.app("prune").stderr
    assert profiles() == ["fix", "fix", "shop", "shop"]
    desktop.close_browsers()
    wait_for_no_proxy(desktop)
    assert shop.app("prune").stdout == f"removed the browser profile of fix ({fix.path})\n"
    assert profiles() == ["shop", "shop"]


@pytest.mark.extended
def test_a_browser_that_fails_is_reported(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d", "--as", "review")
    write_script(desktop.bin / "xdg-open", "exit 0")
    assert "xdg-open, which cannot be given a profile" in desktop.browse(shop, browser="xdg-open", status=1).stderr
    write_script(desktop.bin / "chromium", "echo Missing X server >&2; exit 3")
    assert "has exited without a window, with code 3: Missing X server" in desktop.browse(shop, status=1).stderr
    write_script(desktop.bin / "chromium", "exit 0")
    assert "with code 0: it wrote nothing" in desktop.browse(shop, status=1).stderr
    assert "is no URL of a page" in desktop.browse(shop, "ftp://localhost/", status=2).stderr
    wait_for_no_proxy(desktop)

    desktop.install_fake("chromium")
    desktop.browse(shop)
    write_script(desktop.bin / "chromium", "exit 0")  # it has passed the URL to the open window
    desktop.browse(shop)
    desktop.install_fake("chromium")  # it stays, as Firefox does with a dialog, and a window uses the proxy
    assert "cannot reach its open window of review" in desktop.browse(shop, status=1).stderr


@pytest.mark.extended
@pytest.mark.parametrize("desktop", ["own_desktop", "roots_desktop"], indirect=True)
def test_a_server_and_a_shell_open_their_own_copys_window(desktop):
    shop, fix = desktop.copy("shop"), desktop.copy("fix")
    desktop.install_fake("chromium")
    shop.app("up", "-d")
    opens_page = f"{desktop.python} -m webbrowser http://localhost:8000/opened"
    server = f"{opens_page} & exec {desktop.python} -S serve.py 127.0.0.1 8000"
    fix.app("up", "-d", "--", server, env={"BROWSER": str(desktop.bin / "chromium")})
    wait_until((desktop.host.work / "browser.json").exists, lambda: fix.app("logs").stdout)
    browser = desktop.fake_started()
    assert browser["arguments"][-1] == "http://localhost:8000/opened"
    fix.app("restart", "--file", str(fix.path), env={"BROWSER": "none"})  # a browser inside the copy would end here
    assert desktop.get(browser["port"], PAGE) == "fix"
    desktop.close_browsers()

    fix.app("up", "-d", env={"BROWSER": str(desktop.bin / "chromium")})
    inside = ["run", "--", "env", "BROWSER=false", str(desktop.host._command(desktop.user)), "app", "browse"]
    assert fix.app(*inside, "/a").stdout == "opened http://localhost:8000/a in the window of fix\n"
    assert "shop is a copy" in fix.app(*inside, "shop", status=2).stderr
    assert "a terminal outside" in fix.app(*inside, "--file", str(shop.path), status=1).stderr
    fix.app("up", "--forget-command", "-d")


@pytest.mark.extended
def test_an_env_file_keeps_a_server_from_opening_the_window(desktop):
    shop = desktop.copy("shop")
    desktop.install_fake("chromium")
    (shop.path / "web").mkdir()
    shop.write(".env", "BROWSER=none")
    shop.write("web/.env.local", "export BROWSER='none'")
    open_page = '"$BROWSER" http://localhost:8000/$step; echo $? >>$top/codes'
    steps = f"step=top; {open_page}; rm .env; cd web; step=below; {open_page}; cd ..; step=wanted; {open_page}"
    # The server waits for the browser's command before it listens, so that must not wait for the server.
    server = f"top=$PWD; {steps}; exec {desktop.python} -S serve.py 127.0.0.1 8000"
    shop.app("up", "-d", "--", server, env={"BROWSER": str(desktop.bin / "chromium")})
    wait_until(lambda: shop.ps()["main"]["ports"], lambda: shop.app("logs").stdout)
    assert (shop.path / "codes").read_text().split() == ["0"] * 3
    assert desktop.fake_started()["arguments"][-1] == "http://localhost:8000/wanted"
    assert "appswitch:" not in shop.app("logs").stdout  # it has neither waited nor warned
    shop.app("up", "--forget-command", "-d")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("words", "awaited", "url"),
    [([], "shop to serve a page", "http://localhost:8000"), (["8000/a"], "shop to listen on port 8000", PAGE + "a")],
)
def test_the_command_waits_for_the_pages_port(desktop, words, awaited, url):
    shop = desktop.copy("shop")
    desktop.install_fake("chromium")
    server = f"until [ -e go ]; do sleep 0.1; done; exec {desktop.python} -S serve.py 127.0.0.1 8000"
    shop.write("app.toml", f'[site]\nrun = "{server}"\nready = "start"')
    shop.app("up", "-d")
    command = shop.start("browse", *words, env={"BROWSER": str(desktop.bin / "chromium")})
    wait_until(lambda: f"waiting up to 60s for {awaited}\n" in command.errors(), lambda: str(command))
    assert not (desktop.host.work / "browser.json").exists()
    shop.write("go", "")
    assert (command.wait(), command.output()) == (0, f"opened {url} in the window of shop\n")
    assert "warning" not in command.errors()


@pytest.mark.extended
def test_the_wait_for_a_port_is_bounded_and_knows_host_ports(desktop):
    shop = desktop.copy("shop")
    desktop.install_fake("chromium")
    shop.write("app.toml", 'host-ports = [7000]\n[site]\nrun = "sleep 600"\nready = "start"')
    shop.app("up", "-d")
    env = constants.environment_with(shop.path, {"app.browse.waiting.TIMEOUT": 1.0})
    assert "no part of shop has served a page within 1s" in desktop.browse(shop, status=1, env=env).stderr
    assert "nothing in shop listens on port 8000" in desktop.browse(shop, "8000", env=env).stderr
    desktop.close_browsers()
    assert desktop.browse(shop, "7000").stderr == ""


@pytest.mark.extended
def test_each_relative_has_a_profile_of_its_own(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    profiles = {"brave-browser": "brave", "microsoft-edge": "edge", "vivaldi": "vivaldi", "librewolf": "librewolf"}
    for name, profile in (profiles | {"google-chrome": "chromium"}).items():
        desktop.install_fake(name)
        desktop.browse(shop, browser=name)
        started = desktop.fake_started()
        assert started["arguments"][1 if name == "librewolf" else 0].endswith(f"/{profile}")
        assert desktop.get(started["port"], PAGE) == "shop"


@pytest.mark.extended
def test_lookups_in_a_dead_zone_delay_no_other_name(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    _, port = desktop.proxy(shop)
    desktop.lab.records["own.example"] = ["127.0.0.1"]
    desktop.lab.dead_zone = b"dead"
    with ExitStack() as stack:
        socks = [stack.enter_context(desktop.connect(port)) for _ in range(400)]
        for number, sock in enumerate(socks):
            sock.sendall(socks_request(f"cdn{number}.dead.example", 80))
        for sock in socks:
            assert sock.recv(2) == b"\5\0"
        for host in ("api.localhost", "own.example"):
            desktop.tunnel(port, host, 8000).close()
        assert select.select(socks, [], [], 0)[0] == []  # no lookup has ended yet

    # Those that were still waiting are dropped with their clients.
    desktop.lab.dead_zone = None
    assert desktop.get(port, "last.dead.example") == "nothing"
    assert "last.dead.example" in desktop.lab.asked
    assert "cdn399.dead.example" not in desktop.lab.asked


def test_a_companys_proxy_is_used_for_the_outside(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    hosts, passwords = {"behind.example": ALLOWED}, {"ann": "pass word"}
    where = desktop.lab.outside.enter(), f"{ALLOWED}:3128"
    with squid.running(*where, hosts=hosts, passwords=passwords, forbidden=["games.example"]) as proxy:
        url = proxy.url.replace("//", "//ann:pass%20word@")
        _, port = desktop.proxy(shop, env={"http_proxy": url, "HTTPS_PROXY": url, "no_proxy": "denied.example"})
        assert [desktop.get(port, place) for place in (PAGE, "denied.example:7001")] == ["shop", "denied"]
        assert desktop.get(port, "behind.example:7001/a", "behind.example:7001/b") == "allowed" * 2
        assert desktop.get(port, "behind.example:7001", "-H", "Upgrade: websocket") == "allowed"
        assert desktop.get(port, "https://games.example") == "nothing"
        wait_until(lambda: len(proxy.requests()) >= 4, proxy.log)
        assert sorted(proxy.requests()) == [
            "CONNECT behind.example:7001 200 ann",
            "CONNECT games.example:443 403 ann",
            "GET http://behind.example:7001/a 200 ann",
            "GET http://behind.example:7001/b 200 ann",
        ]
    wait_until(lambda: "answered 403 for games.example" in shop.app("logs").stdout, lambda: "the proxy's refusal")


@pytest.mark.extended
def test_a_confined_copy_uses_the_proxy_of_its_sandbox(desktop):
    shop = desktop.copy("shop")
    hosts = dict.fromkeys(["behind.example", "other.example"], ALLOWED)
    with squid.running(desktop.lab.outside.enter(), f"{ALLOWED}:3128", hosts=hosts) as proxy:
        shop.app("up", "-d", "--sandbox", "--egress-proxy", proxy.url, "--egress-allow", "behind.example:7001")
        _, port = desktop.proxy(shop, env={"http_proxy": proxy.url, "https_proxy": proxy.url})
        assert [desktop.get(port, f"{host}:7001") for host in hosts] == ["allowed", "nothing"]
    shop.app("up", "-d", "--no-sandbox")


@pytest.mark.extended
def test_a_refused_port_of_the_machine_is_explained(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    assert desktop.get(desktop.proxy(shop)[1], "localhost:7000") == "nothing"
    advice = "browser * a connection to localhost:7000 was refused"
    wait_until(lambda: advice in shop.app("logs").stdout, lambda: shop.app("logs").stdout)


@pytest.mark.extended
def test_a_released_runner_has_a_window_before_and_after_the_upgrade(desktop, appswitch_command, public):
    shop, host = desktop.copy("shop"), desktop.host
    host.control("down", status=0)
    released.use(host, released.Versions(appswitch_command, public).released)
    try:
        host.up("--workers", "1")
        shop.app("up", "-d")
    finally:
        released.use(host, appswitch_command)
    _, port = desktop.proxy(shop)
    assert desktop.get(port, PAGE) == "shop"
    host.control("up", "--upgrade", status=0)
    assert desktop.get(port, PAGE) == "shop"
