"""An ordinary user installs AppSwitch with the README's line for uv or pipx: `make check WHAT=packages`.

The source is a wheel, or a clone of the last commit. It is deleted before the command runs.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from appswitch import __version__
from external.installed.systems import CHECKOUT, package
from external.programs.pages import follow, readme_without_git, readme_worktrees
from support.hosts import Host
from support.modes import MODES, ORDINARY, Person
from support.needs import RELEASED_COMMIT, need
from support.offline import host_network
from support.switch import PATH, Switch

__all__ = ["follow"]

pytestmark = pytest.mark.slow

TOOLS = ("uv", "pipx")
#: The variables that tell the tools how to reach the package index.
INDEX_SETTINGS = re.compile(r"(PIP|UV)_.*(INDEX|CERT|TIMEOUT).*|SSL_CERT_.*|(https?|no)_proxy", re.IGNORECASE)
WEB = ["python3", "-m", "http.server", "80"]
CURL = ["curl", "-fsS", "http://web/"]

as_user = pytest.mark.parametrize("mode", [MODES[1]], ids=str, indirect=True)
Follow = Callable[[list[str]], None]


def documented(page: str, start: str) -> str:
    """Return the first command of a page that starts with these words and installs the current folder."""
    found = re.search(rf"{start}[ \w-]* \.(?=[\s`])", (CHECKOUT / page).read_text())
    assert found, f"{page} has no such command: {start}"
    return found[0]


def own_python(public: Path) -> Path:
    """Return a Python that only root can change. pipx refuses any other, and Debian's is too old for AppSwitch."""
    prefix = public / "tools-python"
    if not prefix.exists():
        with host_network():
            subprocess.run([CHECKOUT / "tools/python.sh", prefix, prefix], check=True, umask=0o022)
        subprocess.run([prefix / "bin/python3", "-m", "compileall", "-q", "-x", "/test/", prefix / "lib"], check=True)
    return prefix / "bin/python3"


class Home:
    """The ordinary user's home folder, with one of the tools on the path."""

    def __init__(self, public: Path, tool: str) -> None:
        self.tool, self._tool_venv = tool, public / tool
        if not self._tool_venv.exists():
            subprocess.run([own_python(public), "-m", "venv", "--without-pip", self._tool_venv], check=True)
            pip = [sys.executable, "-m", "pip", "--python", self._tool_venv / "bin/python"]
            with host_network():
                subprocess.run([*pip, "install", "--quiet", tool], check=True)
        self.path = Path(tempfile.mkdtemp(dir=public))
        self.path.chmod(0o755)
        ORDINARY.give(self.path)
        self.source, self.command = self.path / "source", self.path / ".local/bin/appswitch"

    def __call__(self, script: str) -> str:
        environment = {name: value for name, value in os.environ.items() if INDEX_SETTINGS.fullmatch(name)}
        environment |= {"HOME": str(self.path), "LANG": "C.UTF-8", "UV_PYTHON_DOWNLOADS": "never"}
        environment["PATH"] = f"{self.command.parent}:{PATH}:{self._tool_venv}/bin"
        done = subprocess.run(
            ["bash", "-ec", script],
            cwd=self.path,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            **ORDINARY.popen_arguments(),
        )
        assert done.returncode == 0, f"{script}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def clone(self) -> None:
        git = [need("git"), "-c", "safe.directory=*", "-c", "advice.detachedHead=false"]
        subprocess.run([*git, "clone", "--quiet", "--no-hardlinks", CHECKOUT, self.source], check=True)
        subprocess.run(["chown", "-R", f"{ORDINARY.uid}:{ORDINARY.gid}", self.source], check=True)

    def install(self, what: str) -> None:
        with host_network():
            self(f"cd source; {documented('README.md', f'{self.tool} (tool )?install').removesuffix('.')}{what}")

    def package(self) -> Path:
        [found] = self.command.resolve().parents[1].glob("lib/python3*/site-packages/appswitch")
        return found

    def check_files(self) -> None:
        """Check that the installed package has the files of the wheel from `make packages`, and no others."""
        listed = subprocess.check_output([sys.executable, "-m", "zipfile", "-l", package("whl")], text=True)
        wanted = set(re.findall(r"^appswitch/(\S*[^/\s])\s", listed, re.MULTILINE))
        paths = (path for path in self.package().rglob("*") if path.is_file() and path.suffix != ".pyc")
        assert {str(path.relative_to(self.package())) for path in paths} == wanted


@pytest.fixture(scope="module", params=[f"{tool}-{source}" for tool in TOOLS for source in ("wheel", "git", "clone")])
def home(request: pytest.FixtureRequest, public: Path) -> Iterator[Home]:
    tool, source = request.param.split("-")
    home = Home(public, tool)
    if source == "wheel":
        home.source.mkdir()
        home.install(shutil.copy(package("whl"), home.source))
    else:
        home.clone()
        home.install(f"git+file://{home.source}" if source == "git" else ".")
    assert list(home.package().glob("relay/__pycache__/relay.*.pyc")), "the installer has compiled no bytecode"
    shutil.rmtree(home.source)
    yield home
    home(f"{'uv tool' if tool == 'uv' else tool} uninstall appswitch")
    assert not home.command.is_symlink()
    shutil.rmtree(home.path)


@pytest.fixture
def appswitch_command(home: Home) -> Callable[[Person], Path]:
    """Replace the checkout's command in all fixtures."""
    return lambda _: home.command


def test_it_is_complete_and_knows_its_version(home: Home) -> None:
    home.check_files()
    assert home("appswitch version") == f"appswitch {__version__}"
    assert json.loads(home("appswitch version -o json"))["core"] == {"compiled": True, "reason": None}
    assert home(f"grep -rlF {shlex.quote(f'{CHECKOUT}/')} {home.package().parent} || true") == ""
    complete = "COMP_LINE='appswitch doc' COMP_POINT=13 _appswitch appswitch doc; echo $COMPREPLY"
    assert home(f"source <(appswitch completion bash); {complete}") == "doctor"
    assert all(home(f"appswitch completion {shell}") for shell in ("zsh", "fish"))


@as_user
def test_the_launcher_starts_programs_and_sandboxes(switch: Switch, home: Home) -> None:
    assert json.loads(home("appswitch version -o json"))["launcher"] == {"compiled": True, "reason": None}
    before = switch.ask("status")["launched"]
    switch.check(["true"], status=0)
    inside = switch.check([home.command, "version"], options=["--sandbox"], env={"HOME": str(home.path)}, status=0)
    assert inside.stdout == f"appswitch {__version__}\n"
    assert switch.ask("status")["launched"] == before + 2


@as_user
def test_the_readme(follow: Follow) -> None:
    follow(readme_without_git())


@as_user
def test_the_readmes_worktrees(follow: Follow) -> None:
    follow(readme_worktrees())


@as_user
def test_the_map(switch: Switch, home: Home) -> None:
    ui = switch.start([str(home.command), "ui", "--no-browser"], "ui", ORDINARY)
    switch.programs.append(ui)
    link = ui.wait_output(r"(http://\S+)/\?\S+(?=\n)")
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with browser.open(link[0]) as response:
        page = link[1] + response.headers["Refresh"].partition("url=")[2]
    for name in (*os.listdir(CHECKOUT / "src/appswitch/cli/ui/page"), "dagre.min.js", "v1/status"):
        with browser.open(page + name) as response:
            assert response.read(), name


def test_root_has_the_kernel_generator_and_the_container_runtime(
    appswitch_command: Callable[[Person], Path], tmp_path: Path
) -> None:
    with closing(Host(1, MODES[0], appswitch_command)) as host:
        host.up()
        kernel = ["--generator", "kernel"]
        host.run(WEB, name="web", options=kernel)
        host.wait_service("web")
        host.check(CURL, options=kernel, status=0)
        places = ["--config", str(tmp_path / "daemon.json"), "--dir", str(tmp_path)]
        host.cli("container", "install", "docker", *places, "--runc", "echo")
        assert subprocess.check_output([tmp_path / "appswitch-runc", "--version"], env=host.environment())


@pytest.mark.parametrize("tool", TOOLS)
def test_the_last_release_is_upgraded_in_the_same_clone(tool: str, public: Path) -> None:
    """The earlier build has left its files in the clone."""
    home = Home(public, tool)
    home.clone()
    home(f"git -C source checkout -q {RELEASED_COMMIT}")
    home.install(".")
    with closing(Switch(MODES[1], lambda _: home.command)) as switch:
        switch.up()
        switch.run(WEB, name="web")
        switch.wait_service("web")
        with host_network():
            home(f"cd source; git checkout -q -; {documented('docs/guides/operating.md', f'{tool} (tool )?install')}")
        switch.up("--upgrade")
        status = switch.ask("status")
        assert (status["version"], status["core"]["compiled"]) == (__version__, True)
        switch.check(CURL, status=0)
        assert switch.ask("status")["launched"] == 1
    home.check_files()
