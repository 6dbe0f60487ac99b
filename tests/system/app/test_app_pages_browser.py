"""Two copies whose pages name plain localhost, in one ordinary Chromium that keeps its connections alive."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Host
from system.api.browser import Browser
from system.app.laptop import USER, app, browser, laptop

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["app", "browser", "laptop"]

SOURCES = Path(__file__).with_name("src")
SHOP = """name = "shop"
[web]
run = "python3 page_server.py 8000 9000"
open = [8000, 9000]
"""
KINDS = ("script", "module", "fetch", "preflight", "address", "websocket", "credentials", "frame")
LINK = "location = 'http://localhost:9000/name'"
ANONYMOUS_LINK = """document.body.innerHTML = '<a href="http://localhost:9000/name" rel=noreferrer></a>'
document.links[0].click()"""
FORM = """document.body.innerHTML = '<form method=post action="http://localhost:9000/"><input name=id value=1></form>'
document.forms[0].submit()"""


def test_each_page_uses_its_own_copy(laptop: Host, browser: Browser, app: Callable[..., list[str]]) -> None:
    main, fix = laptop.work / "shop", laptop.work / "fix"
    for folder in (main, fix):
        folder.mkdir()
        USER.give(folder)
        (folder / "app.toml").write_text(SHOP)
        shutil.copy(SOURCES / "page_server.py", folder)
    app("up -d", main)
    app("up -d --as fix.shop", fix)

    def probe(label: str) -> dict[str, str]:
        browser.driver.get(f"http://{label}.localhost:8000/")
        return browser.driver.execute_script((SOURCES / "page_probes.js").read_text())

    def leave(label: str, script: str) -> str:
        """Return the text of the page to which a copy's page navigates, after a visit to localhost itself."""
        browser.driver.get("http://localhost:9000/name")  # the browser would keep this connection for the script
        browser.driver.get(f"http://{label}.localhost:8000/")
        browser.driver.execute_script(script)
        return browser.wait("pre, h1", "")

    def browse() -> None:
        for focused in ("shop", "fix.shop"):
            app(f"focus {focused}", main)
            for label, name in (("shop", "shop"), ("fix-shop", "fix.shop")) * 2:
                found = probe(label)
                assert found.pop("unnamed") in ("refused", name)  # it may reuse one of the page's connections
                assert found == dict.fromkeys(KINDS, name)
                assert (leave(label, LINK), leave(label, FORM)) == (name, f"{name} got id=1")

        # A link that hides its page is refused, and the user can choose to go on.
        assert leave("shop", ANONYMOUS_LINK) == "Conflict"
        browser.click("a")
        assert browser.wait("pre", "") == "fix.shop"

        assert probe("fix-shop")["fetch"] == "fix.shop"
        app("down", fix)
        browser.errors()
        fetch = "fetch('http://localhost:9000/name', {mode: 'no-cors'}).then(() => null)"
        browser.value(fetch)
        assert any("503" in error for error in browser.errors())

    laptop.namespace.call(browse)
