"""An ordinary user's applications in a real browser: two worktrees of tests/system/app/shop, and the example.

Everything runs in a network namespace of the test's own, so no port of the machine is used.
"""

import filecmp
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from support import modes
from support.hosts import Host
from support.needs import need
from support.program import wait_until
from system.api.browser import Browser

CHECKOUT = Path(__file__).parents[3]
SHOP = Path(__file__).with_name("shop")
MAIN, FIX = "http://shop.localhost:5173", "http://fix-shop.localhost:5173"


@pytest.fixture(scope="module")
def node_modules() -> Path:
    """The packages of the shop's lock file, kept from run to run."""
    cache, lock = CHECKOUT / "build/vite", SHOP / "package-lock.json"
    installed = cache / "installed.json"
    if not installed.exists() or not filecmp.cmp(lock, installed, shallow=False):
        cache.mkdir(parents=True, exist_ok=True)
        for file in (lock, SHOP / "package.json"):
            shutil.copyfile(file, cache / file.name)
        options = ["--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
        subprocess.run([need("npm"), "ci", *options], cwd=cache, check=True)
        shutil.copyfile(lock, installed)
    return cache / "node_modules"


@pytest.fixture(scope="module")
def laptop(appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Host]:
    """No switch is up on it at first."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    need("redis-server")
    env = {"NPM_CONFIG_UPDATE_NOTIFIER": "false"}
    with closing(Host(1, modes.MODES[1], appswitch_command, env)) as host:
        yield host


@pytest.fixture(scope="module")
def browser(laptop: Host, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Use it inside `laptop.namespace.call`, where its driver listens."""
    home = tmp_path_factory.mktemp("browser")
    made = laptop.namespace.call(lambda: Browser(home))
    yield made
    laptop.namespace.call(made.close)


@pytest.fixture
def app(laptop: Host, appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Callable[..., list[str]]]:
    """Runs `appswitch app WORDS` in these folders at the same time, and returns what each prints."""
    used: set[Path] = set()

    def run(words: str, *folders: Path) -> list[str]:
        used.update(folders)
        argv = [str(appswitch_command(modes.ORDINARY)), "app", *words.split()]
        commands = [laptop.start(argv, "app", modes.ORDINARY, cwd=folder) for folder in folders]
        assert [command.wait() for command in commands] == [0] * len(folders), "\n".join(map(str, commands))
        return [command.output().strip() for command in commands]

    yield run
    run("down", *used)


def copy(source: Path, target: Path) -> Path:
    shutil.copytree(source, target, symlinks=True)
    for path in (target, *target.rglob("*")):
        os.lchown(path, modes.ORDINARY.uid, modes.ORDINARY.gid)
    return target


def worktrees(laptop: Host) -> tuple[Path, Path]:
    main = copy(SHOP, laptop.work / "shop")
    for words in ("init", "add .", "commit -m shop", "worktree add ../fix"):
        argv = [need("git"), "-c", "user.name=Ann", "-c", "user.email=ann@example.invalid", *words.split()]
        git = laptop.start(argv, "git", modes.ORDINARY, cwd=main)
        assert git.wait() == 0, str(git)
    return main, laptop.work / "fix"


def processes(folder: Path) -> list[str]:
    """The names of those that work in a folder. Redis and npm overwrite their environment, so that cannot tell."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(folder):
                found.append((process / "comm").read_text().strip())
    return found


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


def test_two_worktrees_run_side_by_side(
    laptop: Host, browser: Browser, app: Callable[..., list[str]], node_modules: Path
) -> None:
    copy(node_modules, laptop.work / "node_modules")  # Node finds it from both worktrees
    main_folder, fix_folder = worktrees(laptop)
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
    [url] = app("up -d", copy(CHECKOUT / "examples/figure1", laptop.work / "figure1"))
    assert url == "http://shop.localhost:8000"

    def browse() -> None:
        browser.driver.get(url)
        browser.wait("body", "visit 1")
        browser.driver.get(f"{url}/database")
        browser.wait("body", "Permission denied")

    laptop.namespace.call(browse)
