"""examples/notes with real Django, Vite and PostgreSQL in two worktrees, used from Chromium, psql and a debugger."""

import os
import re
import signal
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from support.hosts import Host
from support.modes import Person
from support.needs import need
from support.program import wait_until
from system.api.browser import Browser
from system.app.debugger import Debugger
from system.app.folders import browse
from system.app.laptop import (
    CHECKOUT,
    USER,
    app,
    browser,
    connect_as_user,
    copy,
    installed,
    laptop,
    node_modules,
    processes,
    worktrees,
)

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

__all__ = ["app", "browser", "laptop"]

NOTES = CHECKOUT / "examples/notes"
MAIN, FIX, PLAIN = (f"http://{host}:5173" for host in ("notes.localhost", "fix-notes.localhost", "localhost"))
MAIN_API, FIX_API = (link.replace("5173", "8000") for link in (MAIN, FIX))
POSTGRES = {"PGHOST": "localhost", "PGUSER": "postgres"}


@pytest.fixture
def folders(laptop: Host) -> tuple[Path, Path]:
    """The two worktrees. Node finds its packages above them, and Python in the user's home."""
    need("pg_ctlcluster")
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--target", "packages"]
    packages = installed("notes-python", [NOTES / "backend/requirements.txt"], [*pip, "-r", "requirements.txt"])
    ask = laptop.start(["python3", "-m", "site", "--user-site"], "site", USER)
    assert ask.wait() == 0, ask
    copy(packages / "packages", Path(ask.output().strip()), "contrib", "*.po")  # most files, and unused
    for folder in (laptop.work / ".local", *laptop.work.glob(".local/*")):
        USER.give(folder)
    copy(node_modules(NOTES / "frontend", "notes-node"), laptop.work / "node_modules")
    return worktrees(laptop, NOTES)


class Tab:
    def __init__(self, browser: Browser, url: str) -> None:
        self._browser = browser
        browser.driver.switch_to.new_window("tab")
        self._handle = browser.driver.current_window_handle
        browser.set_size()
        browser.driver.get(url)

    @property
    def page(self) -> Browser:
        self._browser.driver.switch_to.window(self._handle)
        return self._browser

    def notes(self, count: int) -> list[str]:
        self.page.wait("p", f"{count} saved")
        return self.page.texts("li")

    def add(self, text: str) -> None:
        self.page.click("input")
        self.page.press(text, "\n")


def test_two_worktrees_of_the_example(
    laptop: Host,
    browser: Browser,
    app: Callable[..., list[str]],
    folders: tuple[Path, Path],
    appswitch_command: Callable[[Person], Path],
) -> None:
    main_folder, fix_folder = folders
    (fix_folder / ".env").write_text("DEBUGPY_PORT=5678\n")

    def psql(query: str) -> str | None:
        """What the host's port 5432 answers, or None if it refuses."""
        client = laptop.start([need("psql"), "-Atc", query], "psql", USER, POSTGRES)
        return client.output().strip() if client.wait() == 0 else None

    def use_links() -> tuple[Tab, Tab]:
        assert app("up -d db", main_folder) == [""]  # the first copy that is up has the focus
        assert app("up -d", main_folder, fix_folder) == [f"{MAIN_API}\n{MAIN}", f"{FIX_API}\n{FIX}"]
        tabs = Tab(browser, MAIN), Tab(browser, FIX)
        for tab, text in zip(tabs, ("in main", "in fix"), strict=True):
            assert tab.notes(0) == []
            tab.add(text)
            assert tab.notes(1) == [text]
        return tabs

    def change_the_focus() -> None:
        plain = Tab(browser, PLAIN)
        assert plain.notes(1) == ["in main"]
        assert psql("select 1") is None  # only an explicit focus forwards the other ports
        assert re.search(r"localhost:5432 +fix\.notes/db", app("focus", fix_folder)[0])
        plain.page.driver.refresh()
        assert plain.notes(1) == ["in fix"]
        assert psql("select text from notes_note") == "in fix"

    def reload_hot(main: Tab, fix: Tab) -> None:
        fix.page.value("window.isSamePage = true")
        (fix_folder / "frontend/title.js").write_text('export const title = "Edited";\n')
        fix.page.wait("h1", "Edited")
        assert fix.page.value("window.isSamePage")
        assert main.page.texts("h1") == ["Notes"]
        # Vite has cleared its screen by now.
        log = wait_until(lambda: "hmr update" in (text := app("logs web", fix_folder)[0]) and text, lambda: "the log")
        assert "web |\nweb |\n" not in log, log

    def debug(fix: Tab) -> None:
        with closing(Debugger(connect_as_user(5678))) as debugger:
            debugger.attach(fix_folder / "backend/notes/views.py", "form.save()")
            fix.add("debugged")
            assert debugger.evaluate_at_breakpoint("request.POST['text']") == "'debugged'"
        assert fix.notes(2) == ["in fix", "debugged"]

    def see_the_map(*tabs: Tab) -> None:
        ui = laptop.start([str(appswitch_command(USER)), "ui"], "ui", USER)
        map_tab = Tab(browser, ui.wait_output(r"(http://\S+)\n")[1])
        page = map_tab.page
        page.wait(".arrow", "fix.notes/api → fix.notes/db")
        assert page.texts(".frame .title") == ["fix.notes", "notes"]
        assert page.texts(".frame a") == [FIX, FIX_API, MAIN, MAIN_API]

        def shows_only_recent_requests() -> bool:
            for tab in tabs:
                tab.page.value("fetch('/api/notes').then((answer) => answer.ok)")
            for name in ("notes", "fix-notes"):  # the tabs may keep their connections, which then get no arrow
                browse(laptop, name, 5173, USER.uid)
            return len(map_tab.page.texts(".arrow")) == 6 and not page.texts(".arrow.refused, .box.address")

        if "PICTURES" in os.environ:
            page.click("#seconds [value='10']")
            wait_until(shows_only_recent_requests, lambda: f"six arrows: {page.texts('.arrow')}")
            page.picture("map-copies")
        ui.stop()

    def use_the_hosts_database() -> None:
        """The host runs the first copy's database, and the other worktree becomes a project that has none."""
        data = main_folder / ".data/notes"
        server = laptop.start([str(main_folder / "postgres.sh")], "postgres", USER, {"PGDATA": str(data)})
        wait_until(lambda: psql("select 1"), lambda: f"the host's database: {server}")
        assert "database system was shut down at" in server.errors()  # it needed no recovery
        (fix_folder / "app.toml").unlink()
        (fix_folder / ".env").write_text("".join(f"{name}={value}\n" for name, value in POSTGRES.items()))
        manage = "python3 backend/manage.py"
        (fix_folder / "Procfile").write_text(f"release: {manage} migrate\nweb: {manage} runserver --noreload\n")
        assert "--host-ports 5432" in app("up -d", fix_folder, status=1)[0]
        assert app("up -d --host-ports 5432", fix_folder) == [FIX_API]
        Tab(browser, f"{FIX_API}/api/notes").page.wait("body", "in main")
        server.send_signal(signal.SIGINT)
        assert server.wait() == 0, server

    def work() -> None:
        main, fix = use_links()
        see_the_map(main, fix)
        change_the_focus()
        reload_hot(main, fix)
        debug(fix)
        app("down", main_folder, fix_folder)
        assert processes(main_folder) == processes(fix_folder) == []
        use_the_hosts_database()

    laptop.namespace.call(work)
