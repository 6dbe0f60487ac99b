"""A project from create-better-t-stack runs unchanged in two worktrees. This needs root, micromamba and npm's registry.

Turborepo starts React Router on Vite at port 5173, and an API on Hono at port 3000. The API keeps the users of
better-auth in a SQLite file of the worktree, and accepts only the origin http://localhost:5173.
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from selenium.webdriver.common.by import By

from support import modes
from support.hosts import Host
from support.needs import PATH, need
from support.program import Program, wait_until
from support.sshd import write_script
from system.api.browser import AttachedBrowser, Browser
from system.app.laptop import USER, browser, installed, laptop, processes, worktrees

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

__all__ = ["browser", "laptop"]

SOURCES = Path(__file__).with_name("src")
FRONT_END = "http://localhost:5173"
NAMED_URL = "http://fix-shop.localhost:5173"
DASHBOARD = "apps/web/src/routes/dashboard.tsx"
MESSAGES = "[data-sonner-toast]"


def link_tree(source: Path, target: Path) -> Path:
    """Copy a large folder, by hard links if possible. The user gets its folders, but cannot change its files."""
    is_near = source.stat().st_dev == target.parent.stat().st_dev
    shutil.copytree(source, target, symlinks=True, copy_function=os.link if is_near else shutil.copy)
    for folder, _, _ in os.walk(target):
        USER.give(Path(folder))
    return target


class Terminal:
    """Runs the user's commands, with the project's Node and a Chromium that needs no screen."""

    def __init__(self, laptop: Host, appswitch: Path, node: Path) -> None:
        self.laptop = laptop
        tools = link_tree(node, laptop.work / "node") / "bin"
        (tools / "appswitch").symlink_to(appswitch)
        options = "--headless --no-sandbox --disable-gpu --remote-debugging-port=0"
        write_script(tools / "chromium", f'TMPDIR={laptop.work} exec {need("chromium")} {options} "$@"')
        self._env = {"PATH": f"{tools}:{PATH}", "BROWSER": "chromium", "DO_NOT_TRACK": "1"}

    def run(self, folder: Path, line: str) -> Program:
        command = self.laptop.start(["sh", "-c", line], "shell", USER, self._env, cwd=folder)
        assert command.wait() == 0, str(command)
        return command

    def wait_for_servers(self, folder: Path) -> None:
        """Wait until the API and the front end listen. On a busy machine, that takes longer than `up` waits."""

        def ports() -> set[int]:
            [part] = json.loads(self.run(folder, "appswitch app ps -o json").output())
            return set(part["ports"])

        wait_until(lambda: ports() >= {3000, 5173}, lambda: f"both servers: {ports()}")

    def browse(self, folder: Path, name: str) -> AttachedBrowser:
        """Open the window of the copy in this folder, and attach to it."""
        opened = self.run(folder, "appswitch app browse").output()
        assert opened == f"opened {FRONT_END} in the window of {name}\n"
        profiles = self.laptop.work / ".local/state/appswitch/browsers"
        [profile] = profiles.glob(f"{name}-*/chromium")
        return AttachedBrowser(profile, USER)


@pytest.fixture(scope="module")
def starter() -> Path:
    files = [SOURCES / name for name in ("install.sh", "package.json", "package-lock.json", "shop-lock.json")]
    return installed("starter", files, ["sh", "install.sh"])


@pytest.fixture
def terminal(laptop: Host, appswitch_command: Callable[[modes.Person], Path], starter: Path) -> Terminal:
    return Terminal(laptop, appswitch_command(USER), starter / "node")


@pytest.fixture
def folders(terminal: Terminal, starter: Path) -> Iterator[tuple[Path, Path]]:
    """The main folder and its worktree, each set up as the project's README says."""
    project = starter / "shop"
    main, fix = worktrees(terminal.laptop, project)
    for folder in (main, fix):
        # These two steps are `npm install`, without its downloads.
        link_tree(project / "node_modules", folder / "node_modules")
        terminal.run(folder, "npm run postinstall")
    for file in ("apps/server/.env", "apps/web/.env"):
        shutil.copy(main / file, fix / file)
    for folder in (main, fix):
        # Without the option, this runs the same script through Turborepo, which demands a terminal for it.
        terminal.run(folder, "npm run db:push --workspace packages/db")
    yield main, fix
    terminal.run(main, "appswitch app down --all")


def visit_every_page(window: Browser) -> None:
    """Let Vite find and bundle all dependencies. Each time that it finds more, it reloads the page or breaks it."""

    def shows(selector: str, words: str) -> bool:
        if any("Outdated Optimize Dep" in error for error in window.errors()):
            window.driver.refresh()
        return any(words in text for text in window.texts(selector))

    wait_until(lambda: shows("section", "Connected"), lambda: f"the API's status: {window.texts('body')}")
    window.driver.get(f"{FRONT_END}/dashboard")  # it leads to the login
    wait_until(lambda: shows("h1", "Create Account"), lambda: f"the form: {window.texts('body')}")


def submit(window: Browser, **fields: str) -> None:
    for name, value in fields.items():
        window.driver.find_element(By.NAME, name).send_keys(value)
    window.click("button[type=submit]")


def credentials(user: str) -> dict[str, str]:
    return {"email": f"{user}@example.invalid", "password": f"password of {user}"}


def sign_up(window: Browser, user: str) -> None:
    window.driver.get(f"{FRONT_END}/login")
    window.wait("h1", "Create Account")
    submit(window, name=user, **credentials(user))
    expect_dashboard(window, user)


def log_in(window: Browser, user: str, site: str = FRONT_END) -> None:
    window.driver.get(f"{site}/login")
    window.wait("h1", "Create Account")
    window.driver.find_element(By.XPATH, "//button[contains(., 'Already have an account')]").click()
    window.wait("h1", "Welcome Back")
    submit(window, **credentials(user))


def expect_dashboard(window: Browser, user: str) -> None:
    window.wait("p", f"Welcome {user}")
    window.wait("p", "API: This is private")


def expect_session(window: Browser, user: str) -> None:
    window.driver.get(f"{FRONT_END}/dashboard")
    expect_dashboard(window, user)


def set_heading(folder: Path, heading: str) -> None:
    file = folder / DASHBOARD
    file.write_text(file.read_text().replace("<h1>Dashboard</h1>", f"<h1>{heading}</h1>"))


def test_each_window_logs_in_and_hot_reloads_in_its_own_copy(
    laptop: Host, terminal: Terminal, folders: tuple[Path, Path], browser: Browser
) -> None:
    main, fix = folders
    terminal.run(main, "appswitch app up -d -- npm run dev")
    terminal.run(fix, "appswitch app up -d")
    for folder in folders:
        terminal.wait_for_servers(folder)

    def use_windows(ann: Browser, bob: Browser) -> None:
        users = ((ann, "ann", "bob"), (bob, "bob", "ann"))
        for window, user, _ in users:
            visit_every_page(window)
            sign_up(window, user)
        for window, user, other in users:
            expect_session(window, user)
            log_in(window, other)
            window.wait(MESSAGES, "Invalid email or password")
            log_in(window, user)
            expect_dashboard(window, user)
            window.driver.execute_script((SOURCES / "record_headings.js").read_text())

        for window, folder in ((bob, fix), (ann, main)):
            set_heading(folder, f"Edited in {folder.name}")
            window.wait("h1", f"Edited in {folder.name}")
        # A page that was loaded anew would have lost this record.
        assert ann.value("[...window.headings]") == ["Dashboard", "Edited in shop"]
        assert bob.value("[...window.headings]") == ["Dashboard", "Edited in fix"]

        terminal.run(fix, "appswitch app restart")
        terminal.wait_for_servers(fix)
        expect_session(bob, "bob")
        terminal.run(main, "appswitch app down")
        assert processes(main) == []
        expect_session(bob, "bob")

    def browse() -> None:
        with closing(terminal.browse(main, "shop")) as ann, closing(terminal.browse(fix, "fix.shop")) as bob:
            use_windows(ann, bob)

        # The control: in an ordinary browser, the API refuses the origin of the copy's named URL.
        log_in(browser, "bob", NAMED_URL)
        refusal = f"sign-in/email' from origin '{NAMED_URL}' has been blocked by CORS policy"
        wait_until(lambda: any(refusal in error for error in browser.errors()), lambda: refusal)
        assert browser.texts("h1") == ["Welcome Back"]

    laptop.namespace.call(browse)
    terminal.run(fix, "appswitch app down")
    assert processes(fix) == []
    for folder in folders:
        assert terminal.run(folder, "git status --porcelain").output() == f" M {DASHBOARD}\n"
