"""`app browse` with real Chromium and Firefox. Their pages post what they have reached to their own servers."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess

import pytest

from support.internet import RESOLVER, SEARCH_DOMAIN, destinations
from support.needs import need
from support.program import wait_until
from system.browse import marionette
from system.browse.desktop import ALLOWED, desktop, own_desktop, result, seen

__all__ = ["desktop", "own_desktop"]

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

PROBES = ("script", "module", "ipv6", "subdomain", "cors", "websocket", "worker", "cookie", "redirect")
_HEADLESS = {
    "chromium": ("chromium", "--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0"),
    "firefox": ("firefox-esr", "--headless"),
}


@pytest.fixture(params=_HEADLESS)
def browser(request, desktop):
    """The name of a wrapper that starts the browser without a screen."""
    desktop.install_real(request.param, *_HEADLESS[request.param])
    return request.param


@pytest.fixture(scope="module")
def certificates(own_desktop):
    """A folder with a private authority, as mkcert makes one, and its certificate and key for localhost."""
    folder = own_desktop.host.base / "certificates"
    folder.mkdir()
    request = f"{need('openssl')} req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    leaf = "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
    script = (
        f"{request} -subj /CN=test -keyout ca.key -out ca.pem && "
        f"{request} -subj /CN=localhost {leaf} -CA ca.pem -CAkey ca.key -keyout key -out certificate && "
        "cat key certificate >localhost.pem"
    )
    subprocess.run(["sh", "-c", script], cwd=folder, check=True, capture_output=True)
    return folder


def trust(desktop, database, authority):
    """Add an authority to a browser's database of certificates, as the manual says."""
    script = 'mkdir -p "$1" && certutil -A -d "sql:$1" -n local -t C,, -i "$2"'
    need("certutil")
    command = desktop.host.start(["sh", "-c", script, "sh", str(database), str(authority)], "certutil", desktop.user)
    assert command.wait() == 0, command


def test_each_window_has_its_copys_localhost(desktop, browser, certificates):
    ports = ("127.0.0.1 8000", "127.0.0.1 9000", "::1 9006", f"127.0.0.1 9443 {certificates}/localhost.pem")
    shop, fix = desktop.copy("shop", ports), desktop.copy("fix", ports)
    shop.app("up", "-d")  # it has the focus, so the machine's localhost leads to it
    fix.app("up", "-d")
    desktop.proxy(fix)[0].terminate()  # creates Firefox's profile
    [profile] = desktop.host.work.glob(".local/state/appswitch/browsers/fix-*/firefox")
    trust(desktop, profile if browser == "firefox" else desktop.host.work / ".pki/nssdb", certificates / "ca.pem")

    opened = desktop.browse(fix, "/probes.html", browser=browser)
    assert opened.stdout == "opened http://localhost:8000/probes.html in the window of fix\n"
    assert result(fix.path, "probes") == dict.fromkeys(("page", *PROBES, "https"), "fix")

    desktop.browse(shop, "/session.html", browser=browser)
    assert result(shop.path, "session") == {"cookie": ""}


@pytest.mark.security
def test_an_outside_page_can_only_send_its_user_to_localhost(desktop, browser):
    shop = desktop.copy("shop", ["0.0.0.0 8000"])
    shop.app("up", "-d")
    desktop.lab.records["own.example"] = ["127.0.0.1"]
    desktop.browse(shop, "http://allowed.example:7001/stranger.html", browser=browser)
    assert result(shop.path, "own") == {"post": "shop", "websocket": "shop"}
    assert seen(shop.path) == ["form", "link", "oauth", "own-page"]


@pytest.mark.extended
def test_the_window_survives_firefoxs_own_restart(desktop):
    shop, fix = desktop.copy("shop"), desktop.copy("fix")
    fix.app("up", "-d")
    desktop.install_real("firefox", *_HEADLESS["firefox"])
    desktop.browse(fix, "/session.html", browser="firefox", env={"MOZ_MARIONETTE": "1"})
    result(fix.path, "session")
    [profile] = desktop.host.work.glob(".local/state/appswitch/browsers/fix-*/firefox")
    port = json.loads((profile.parent / "browser.json").read_text())["port"]

    def connect_to_firefox():
        with contextlib.suppress(ConnectionRefusedError):
            return desktop.connect(marionette.PORT)

    for _ in range(2):  # the second time, the one that exits has no arguments either
        owner = (profile / "lock").readlink()
        marionette.restart(wait_until(connect_to_firefox, lambda: "Firefox to take commands"))
        wait_until(lambda old=owner: lock_of(profile) not in (None, old), lambda: "Firefox to restart")
    wait_until(connect_to_firefox, lambda: "Firefox to take commands").close()
    assert desktop.get(port, "localhost:8000") == "fix"

    # Even without its proxy, the profile is known to be in use.
    for pid in desktop.processes("appswitch-socks"):
        os.kill(pid, signal.SIGKILL)
    fix.app("down")
    shutil.rmtree(fix.path)
    assert "is in use" in shop.app("prune").stderr
    assert profile.exists()
    desktop.close_browsers()
    fix.wait_nothing_left()
    assert "removed the browser profile of fix" in shop.app("prune").stdout


def lock_of(profile):
    with contextlib.suppress(FileNotFoundError):
        return (profile / "lock").readlink()


@pytest.mark.extended
def test_a_policy_that_only_sets_defaults_yields_to_the_window(desktop):
    shop, fix = desktop.copy("shop"), desktop.copy("fix")
    shop.app("up", "-d")  # it has the focus
    fix.app("up", "-d")
    desktop.install_real("firefox", *_HEADLESS["firefox"])
    proxy = {"Mode": "manual", "HTTPProxy": "127.0.0.1:7000", "UseHTTPProxyForAllProtocols": True}
    preferences = {"network.proxy.allow_hijacking_localhost": {"Value": False, "Status": "default"}}
    policy = {"policies": {"Proxy": proxy | {"Passthrough": "localhost"}, "Preferences": preferences}}
    command = desktop.browse_under_policy(fix, "firefox", "firefox/policies/policies.json", policy, "/session.html")
    assert command.wait() == 0, command
    assert result(fix.path, "session") == {"cookie": ""}


@pytest.mark.extended
def test_a_server_opens_a_file_that_leads_to_its_page(desktop, browser):
    """Jupyter logs its user in like this."""
    shop = desktop.copy("shop")
    shop.write("open.html", '<meta http-equiv=refresh content="1;url=http://localhost:8000/session.html">')
    opens_file = f"{desktop.python} -m webbrowser file://{shop.path}/open.html"
    server = f"{opens_file} & exec {desktop.python} -S serve.py 127.0.0.1 8000"
    shop.app("up", "-d", "--", server, env={"BROWSER": str(desktop.bin / browser)})
    assert result(shop.path, "session") == {"cookie": ""}
    shop.app("up", "--forget-command", "-d")


@pytest.mark.extended
def test_a_login_outlasts_the_browser(desktop, browser):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    desktop.browse(shop, "/login?back=/session.html?", browser=browser)
    assert result(shop.path, "session") == {"cookie": "session=shop"}
    desktop.close_browsers(signal.SIGINT if browser == "chromium" else signal.SIGTERM)
    wait_until(lambda: not desktop.processes("appswitch-socks"), lambda: "the proxy to exit with its browser")

    desktop.browse(shop, "/session.html", browser=browser)
    assert result(shop.path, "session") == {"cookie": "session=shop"}


@pytest.mark.extended
def test_an_open_page_waits_for_its_own_copy(desktop, browser):
    ports = ("127.0.0.1 8000", "127.0.0.1 9000")
    shop, fix = desktop.copy("shop", ports), desktop.copy("fix", ports)
    shop.app("up", "-d")
    fix.app("up", "-d")
    report = desktop.host.base / "allowed/poll.json"
    report.unlink(missing_ok=True)

    def wait_for(*answers):
        wait_until(lambda: report.exists() and json.loads(report.read_text()) == list(answers), report.read_text)

    desktop.browse(fix, "/poll.html", browser=browser)
    wait_for("fix")
    fix.app("down")
    fix.app("up", "-d")
    wait_for("fix", "nothing", "fix")


@pytest.mark.security
def test_a_confined_page_keeps_to_the_allow_list(desktop, browser):
    shop = desktop.copy("shop")
    shop.app("up", "-d", "--sandbox", "--egress-allow", "allowed.example:7001")
    desktop.lab.asked.clear()
    with desktop.lab.capture() as packets:
        desktop.browse(shop, "/outside.html", browser=browser)
        reached = result(shop.path, "outside")
        assert reached == {"allowed": "allowed", "name": "nothing", "address": "nothing", "machine": "nothing"}
        assert destinations(packets()) == {ALLOWED, RESOLVER}
    own_names = {socket.gethostname(), f"{socket.gethostname()}.{SEARCH_DOMAIN}"}  # Firefox's lock of its profile
    assert set(desktop.lab.asked) - {name.lower() for name in own_names} == {"allowed.example"}


@pytest.mark.extended
def test_the_same_page_gets_out_of_an_ordinary_browser(desktop, browser):
    """This is the control of the test above: the page's attempts do send packets and queries."""
    site = desktop.host.base / "machine"
    profile = desktop.host.work / f".local/state/appswitch/browsers/ordinary/{browser}"
    script = f'mkdir -p {profile} && exec "$@"'
    option = [f"--user-data-dir={profile}"] if browser == "chromium" else ["--profile", str(profile)]
    argv = ["sh", "-c", script, "sh", str(desktop.bin / browser), *option, "http://localhost:7000/outside.html"]
    with desktop.lab.capture() as packets:
        desktop.host.programs.append(desktop.host.start(argv, browser, desktop.user))
        reached = result(site, "outside")
        assert reached == {"allowed": "allowed", "name": "denied", "address": "denied", "machine": "machine"}
        assert {"192.0.2.20", "192.0.2.21", "192.0.2.22", "192.0.2.24"} <= destinations(packets())
    assert {"stun.denied.example", "preconnect.denied.example"} <= set(desktop.lab.asked)


@pytest.mark.security
def test_a_chromium_that_ignores_the_proxy_reaches_nothing(desktop):
    shop = desktop.copy("shop")
    shop.app("up", "-d")
    desktop.install_real("chromium", "chromium", "--headless", "--no-sandbox", "--no-proxy-server", "--dump-dom")
    assert "has exited without a window" in desktop.browse(shop, "127.0.0.1:8000", status=1).stderr
    [log] = desktop.host.work.glob(".local/state/appswitch/browsers/shop-*/chromium.log")
    assert "ERR_NAME_NOT_RESOLVED" in log.read_text()
