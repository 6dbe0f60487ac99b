"""The URL of a part or a copy that is down says what to do."""

import os
import signal
from contextlib import closing, suppress

import pytest

from support.program import wait_until
from system.api.browser import Browser
from system.api.firefox import Firefox
from system.app.fixtures import folder_on, own_host
from system.app.folders import browse, is_free

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow

SHOP = """name = "{}"
[db]
run = "SERVE 5432"
ready = 5432
[web]
run = "SERVE 8000"
open = 8000
restart = "no"
"""


def visit(host, label, port=8000, *, other_user=False):
    return browse(host, label, port, host.mode.program_owner.uid + other_user)


@pytest.mark.security
def test_the_only_copys_url_names_the_part_and_its_state(own_host, folder_on):
    shop = folder_on(own_host, "alone", SHOP.format("alone"))
    shop.app("up", "-d")
    os.kill(shop.ps()["web"]["pid"], signal.SIGKILL)
    shop.wait_state("web", "failed")
    status, text = visit(own_host, "alone")
    assert status == 503
    assert f"The part web of alone has failed. In {shop.path}, `appswitch app logs web` shows why" in text
    assert str(shop.path) not in visit(own_host, "alone", other_user=True)[1]
    assert "alone/web" in own_host.cli("flows", "--verdict", "refused")

    shop.app("restart", "web")
    assert visit(own_host, "alone") == (200, "alone/web#1")
    shop.app("down", "web")
    assert "web of alone is stopped" in visit(own_host, "localhost.alone")[1]
    shop.app("down")
    assert is_free(own_host, 8000)


@pytest.mark.extended
def test_a_reserved_port_outlasts_the_switchs_processes_and_yields_to_a_program(own_host, folder_on):
    shop = folder_on(own_host, "held", "web: SERVE 5000\ndb: SERVE 5432\n", "Procfile")
    shop.app("up", "-d")
    shop.app("down", "web")

    def is_explained():
        with suppress(OSError, IndexError):  # the port is closed while the supervisor restarts
            return "web of held is stopped" in visit(own_host, "held", 5000)[1]

    assert is_explained()
    for role in ("worker-0", "supervisor"):
        os.kill(pid := own_host.role(role), signal.SIGKILL)
        wait_until(lambda pid=pid: not os.path.exists(f"/proc/{pid}"), lambda: "the process to end")
        wait_until(is_explained, own_host.describe)
    assert own_host.run(["true"], name="taker", options=["--expose", "5000"]).wait() == 0
    wait_until(is_explained, own_host.describe)


def test_a_copy_that_is_down_is_named_at_anothers_port(own_host, folder_on):
    notes, fix = (folder_on(own_host, name, SHOP.format("notes")) for name in ("notes", "fix"))
    notes.app("up", "-d")
    fix.app("up", "-d", "--as", "fix.notes")
    fix.app("down")
    for label in ("fix-notes", "fix.notes", "acme.fix-notes"):
        expected = "AppSwitch: fix.notes is not running: run `appswitch app up` in its folder.\n"
        assert visit(own_host, label) == (503, expected)
    assert visit(own_host, "fix-notes", other_user=True)[0] == 404
    assert visit(own_host, "unknown")[0] == 404


@pytest.mark.parametrize("kind", [Browser, Firefox], ids=["chromium", "firefox"])
def test_the_page_is_readable_and_reloads_when_the_part_is_back(own_host, folder_on, python, kind):
    name, user = kind.__name__.lower(), own_host.mode.program_owner
    text = SHOP.format(name).replace("SERVE 8000", f"{python} -m http.server")
    shop = folder_on(own_host, f"<img src=x>&amp;{name}", text)
    shop.write("index.html", "<h1>It is back</h1>")
    (home := own_host.base / name).mkdir()
    user.give(home)
    shop.app("up", "-d")
    shop.app("down", "web")

    def look():
        with closing(kind(home, user)) as browser:
            browser.open(f"http://{name}.localhost:8000/")
            assert browser.wait("h1", "") == "web is stopped"
            assert browser.texts("code") == ["appswitch app restart web"]
            assert (str(shop.path) in browser.wait("p", ""), browser.texts("img")) == (True, [])
            browser.set_size(420, 700)
            assert browser.value("document.documentElement.scrollWidth") <= 420
            browser.picture(f"stopped-{name}")
            shop.app("restart", "web")
            browser.wait("h1", "It is back")

    own_host.namespace.call(look)
