"""An ordinary user's applications in a real browser: two worktrees of tests/system/app/shop, and the example.

Everything runs in a network namespace of the test's own, so no port of the machine is used.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from support.hosts import Host
from support.needs import need
from support.program import wait_until
from system.api.browser import Browser
from system.app.laptop import CHECKOUT, app, browser, copy, laptop, node_modules, processes, worktrees

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

__all__ = ["app", "browser", "laptop"]

SHOP = Path(__file__).with_name("shop")
MAIN, FIX = "http://shop.localhost:5173", "http://fix-shop.localhost:5173"


class Tab:
    def __init__(self, browser: Browser, url: str) -> None:
        self._browser = browser
        browser.driver.switch_to.new_window("tab")
        self._handle = browser.driver.current_window_handle
        browser.driver.get(url)
        browser.wait("#socket", "connected")

    @property
    def page(self) -> Browser:
        self._browser.driver.switch_to.window(self._handle)
        return self._browser

    def order(self, query: str) -> None:
        assert self.page.value(f"fetch('/api/order?{query}', {{method: 'POST'}}).then((answer) => answer.ok)")

    def state(self) -> tuple[int, str]:
        """The orders in its database, and the cookies that its API receives."""
        found = self.page.value("fetch('/api/state').then((answer) => answer.json())")
        return found["orders"], found["cookie"]


def test_two_worktrees_run_side_by_side(laptop: Host, browser: Browser, app: Callable[..., list[str]]) -> None:
    need("redis-server")
    copy(node_modules(SHOP, "vite"), laptop.work / "node_modules")  # Node finds it from both worktrees
    main_folder, fix_folder = worktrees(laptop, SHOP)
    assert app("up -d", main_folder, fix_folder) == [MAIN, FIX]

    def browse() -> None:
        main, fix = Tab(browser, MAIN), Tab(browser, FIX)
        main.order("user=ann")
        main.order("user=ann")
        assert (main.state(), fix.state()) == ((2, "user=ann"), (0, ""))
        fix.order("user=bob")
        assert (main.state(), fix.state()) == ((2, "user=ann"), (1, "user=bob"))

        # The control: a cookie that is set for the parent domain arrives only at the other copy's full name.
        main.order("user=eve&domain=shop.localhost")
        assert fix.state() == (1, "user=bob")
        assert Tab(browser, "http://fix.shop.localhost:5173").state() == (1, "user=eve")

        for tab, folder in ((fix, fix_folder), (main, main_folder)):
            (folder / "title.js").write_text(f'export const title = "edited in {folder.name}";\n')
            tab.page.wait("li", f"edited in {folder.name}")
        # A page that was loaded anew would have lost its first title.
        assert list(dict.fromkeys(main.page.texts("li"))) == ["original", "edited in shop"]
        assert list(dict.fromkeys(fix.page.texts("li"))) == ["original", "edited in fix"]

        app("down", main_folder)
        assert processes(main_folder) == []
        assert {"redis-server", "python3", "npm run dev"} < set(processes(fix_folder))
        assert fix.state()[0] == 1

    laptop.namespace.call(browse)
    app("down", fix_folder)
    assert processes(fix_folder) == []
    wait_until(lambda: laptop.ask("ps") == [], lambda: f"no program: {laptop.cli('ps')}")


def test_the_example_opens(laptop: Host, browser: Browser, app: Callable[..., list[str]]) -> None:
    need("redis-server")
    [url] = app("up -d", copy(CHECKOUT / "examples/figure1", laptop.work / "figure1"))
    assert url == "http://shop.localhost:8000"

    def browse() -> None:
        browser.driver.get(url)
        browser.wait("body", "visit 1")
        browser.driver.get(f"{url}/database")
        browser.wait("body", "Permission denied")

    laptop.namespace.call(browse)
