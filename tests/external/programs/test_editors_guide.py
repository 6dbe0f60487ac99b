"""docs/guides/editors.md with the real tools. Each test takes its commands and its app.toml from the page."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from support.hosts import Host
from support.needs import need, sandboxes
from support.program import Program, wait_until
from support.switch import PATH
from system.app.debugger import Debugger
from system.app.laptop import CHECKOUT, USER, connect_as_user, copy, installed, laptop, node_modules

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["laptop"]

PAGE = (CHECKOUT / "docs/guides/editors.md").read_text()
SOURCES, PINNED = Path(__file__).with_name("src"), Path(__file__).with_name("editors")
WEB = '[web]\nrun = "python3 server.py"\nready = 8000\n'


def block(heading: str, language: str = "sh") -> list[str]:
    """The lines of the only block in this language below a heading."""
    [section] = [text for text in re.split(r"\n#+ ", PAGE) if text.startswith(f"{heading}\n")]
    [text] = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", section)
    return text.splitlines()


class Project:
    """The user's folder `shop`, and commands that are typed there."""

    def __init__(self, host: Host, command: Path) -> None:
        self.host, self.path = host, host.work / "shop"
        self.env = {"PATH": f"{command.parent}:{PATH}", "TMUX_TMPDIR": str(self.path), "SHELL": "/bin/sh"}
        self._programs: list[Program] = []
        self.path.mkdir()
        USER.give(self.path)
        for name in ("server.py", "task.py", "notebook.py"):
            shutil.copyfile(SOURCES / f"editor_{name}", self.path / name)

    def start(self, line: str, typed: str | None = None) -> Program:
        """Start a command. Its input is `typed`, or else stays open."""
        program = self.host.start(["bash", "-c", line], "shell", USER, self.env, cwd=self.path, stdin=subprocess.PIPE)
        self._programs.append(program)
        if typed is not None:
            program.stdin.write(typed.encode())
            program.stdin.close()
        return program

    def run(self, line: str, typed: str = "") -> str:
        program = self.start(line, typed)
        assert program.wait() == 0, str(program)
        return program.output()

    def up(self, *lines: str) -> None:
        (self.path / "app.toml").write_text("\n".join(lines))
        self.run("appswitch app up -d")

    def pid(self) -> str:
        [row] = json.loads(self.run("appswitch app ps -o json"))
        return str(row["pid"])

    def debugger(self, port: int) -> Debugger:
        def connect() -> Debugger | None:
            try:
                return Debugger(self.host.namespace.call(lambda: connect_as_user(port)))
            except ConnectionRefusedError:
                return None

        return wait_until(connect, lambda: f"a debugger at port {port}")

    def close(self) -> None:
        for program in self._programs:
            program.stop()
        self.run("appswitch app down --all")
        shutil.rmtree(self.path)
        shutil.rmtree(self.host.work / ".local/state", ignore_errors=True)  # it remembers host ports and sandboxes


@pytest.fixture
def project(laptop: Host, appswitch_command) -> Iterator[Project]:
    with closing(Project(laptop, appswitch_command(USER))) as made:
        yield made


@pytest.fixture(scope="module")
def python_packages(laptop: Host) -> Path:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--target", "packages"]
    cache = installed("editors-python", [PINNED / "requirements.txt"], [*pip, "-r", "requirements.txt"])
    packages = copy(cache / "packages", laptop.work / "packages", "locale-data")
    for script in packages.glob("bin/jupyter*"):  # the user may be unable to run the tests' own interpreter
        script.write_text("#!/usr/bin/env python3\n" + script.read_text().partition("\n")[2])
    return packages


@pytest.fixture
def python_project(project: Project, python_packages: Path) -> Project:
    project.env["PATH"] += f":{python_packages}/bin"
    project.env |= {"PYTHONPATH": str(python_packages), "JUPYTERLAB_DIR": f"{python_packages}/share/jupyter/lab"}
    return project


@pytest.fixture
def go_project(project: Project, go_program) -> Project:
    need("dlv")
    shutil.copy(go_program(SOURCES / "editor_api.go"), project.path / "api")
    return project


def test_every_command_of_the_page_belongs_to_a_test() -> None:
    headings = [text.partition("\n")[0] for text in re.split(r"\n#+ ", PAGE) if "```" in text]
    assert headings == re.findall(r'(?<!def )block\("([^"]+)"\)', Path(__file__).read_text())


@pytest.mark.extended
def test_debugpy_is_attached_by_port(python_project: Project) -> None:
    project = python_project
    (project.path / "app.toml").write_text("\n".join(block("Attach by port", "toml")))
    up, focus = block("Attach by port")
    project.run(up)
    with pytest.raises(ConnectionRefusedError):
        project.host.namespace.call(lambda: connect_as_user(5678))
    project.run(focus)
    with closing(project.debugger(5678)) as debugger:
        debugger.attach(project.path / "server.py", "self.send_response(200)")
        client = project.start("python3 task.py")
        assert debugger.evaluate_at_breakpoint("name") == "'shop'"
    assert client.wait() == 0


@pytest.mark.extended
def test_delve_is_attached_by_port(go_project: Project) -> None:
    project, file = go_project, "\n".join(block("Delve", "toml"))
    [connect] = block("Delve")
    connect += " --allow-non-terminal-interactive"
    project.up(file.replace("--only-same-user=false", ""))
    project.run("appswitch app focus")
    assert project.start(connect, "goroutines\n").wait() != 0
    assert "closing connection from different user" in project.run("appswitch app logs")
    project.run("appswitch app down")

    project.up(file)
    project.run("appswitch app focus")
    assert "net/http.(*Server).Serve" in project.run(connect, "goroutines -t\nexit -c\n")


def test_gdb_and_delve_are_attached_by_pid(go_project: Project) -> None:
    need("gdb")
    project = go_project
    project.up('[api]\nrun = "./api"\nready = 8000')
    gdb, delve = (line.replace("PID", project.pid()) for line in block("Attach by pid"))
    assert " runtime." in project.run(gdb, "backtrace\n")
    assert " runtime." not in project.run(gdb.replace("-iex 'set sysroot /'", ""), "backtrace\n")
    assert "net/http.(*Server).Serve" in project.run(
        f"{delve} --allow-non-terminal-interactive", "goroutines -t\nexit\nn\n"
    )


@pytest.mark.extended
def test_debugpy_calls_back(python_project: Project) -> None:
    project = python_project
    up, task = block("Debuggers that call back")
    project.up(WEB)
    project.start("python3 -m debugpy.adapter --host 127.0.0.1 --port 4711")
    with closing(project.debugger(4711)) as debugger:
        debugger.listen(5679)
        assert project.start(task).wait() != 0
        project.run(up)
        project.start(task)
        debugger.set_breakpoint(project.path / "task.py", "print(page)")
        assert "page of shop" in debugger.evaluate_at_breakpoint("page")


@pytest.mark.extended
def test_a_notebook_reaches_the_copy(python_project: Project) -> None:
    project = python_project
    focus, jupyter = block("Jupyter")
    project.up(WEB)
    project.run(focus)
    address, token = project.start(jupyter).wait_output(r"http://(localhost:\d+)/lab\?token=(\w+)\n").groups()
    assert "page of shop" in project.run(
        f"python3 notebook.py {address} {token}", (project.path / "task.py").read_text()
    )


def test_tmux_is_inside_the_copy_only_with_its_own_server(project: Project) -> None:
    need("tmux")
    [tmux] = block("tmux")
    project.up(WEB)
    project.start("tmux -D")
    wait_until(lambda: list(project.path.glob("tmux-*/default")), lambda: "the user's usual server")
    for line, expected in ((tmux, "page of shop"), (tmux.partition(" -L")[0], "Connection refused")):
        terminal = project.start(f"script -qec '{line}' /dev/null")
        terminal.wait_output(r"\$")
        os.write(terminal.stdin.fileno(), b"python3 task.py 2>&1 | grep . | tail -n 1\n")
        terminal.wait_output(expected)
        os.write(terminal.stdin.fileno(), b"exit\n")
        assert terminal.wait() == 0


def send(server: Program, number: int, method: str, parameters: object) -> None:
    """Send a request of the Language Server Protocol, and wait for its answer."""
    body = json.dumps({"jsonrpc": "2.0", "id": number, "method": method, "params": parameters}).encode()
    os.write(server.stdin.fileno(), b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
    server.wait_output(rf'"id":{number},"(result|error)"')


@pytest.mark.extended
@pytest.mark.parametrize("runner", ["appswitch run --sandbox", "appswitch app run"])
def test_language_servers_stay_in_a_sandbox(project: Project, runner: str) -> None:
    sandboxes()
    copy(node_modules(PINNED, "editors-node"), project.path / "node_modules")
    (project.path / "app.toml").write_text(WEB)
    project.run("appswitch app up -d --sandbox")
    editor = project.start("cat")
    for line in block("Language servers in a sandbox"):
        command = line.replace("appswitch run --sandbox", runner)
        server, control = project.start(command), project.start(command.replace("--clientProcessId=0", ""))
        for each in (server, control):
            send(each, 1, "initialize", {"processId": editor.pid, "rootUri": None, "capabilities": {}})
        assert control.wait() == 1  # the server's own check was due before this one
        send(server, 2, "shutdown", None)
        server.stdin.close()
        assert server.wait() == 0
