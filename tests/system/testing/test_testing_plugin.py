"""The pytest plugin, in real runs of pytest."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.modes import MYSELF
from support.needs import need
from support.program import Program, wait_until
from support.switch import PATH, pids_with_environment

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SOURCES = Path(__file__).with_name("src")
#: The address that tests/support/offline.py gives the machine.
OUTSIDE = "192.0.2.2"
_GUIDE_FILE = re.compile(r"^<!-- file: (\S+) -->\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Project:
    """A folder in which pytest runs, with only AppSwitch's plugin and those that the arguments name."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.programs: list[Program] = []
        self.environment = {"PATH": PATH, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PROJECT": str(path)}
        self.environment |= {name: value for name, value in os.environ.items() if name == "APPSWITCH_WITHOUT"}

    def start(self, *args: str, **popen: object) -> Program:
        argv = [sys.executable, "-m", "pytest", "-p", "appswitch", "-p", "no:cacheprovider", *args]
        return self.execute(argv, **popen)

    def execute(self, argv: list[str], **popen: object) -> Program:
        label = f"output-{len(self.programs)}"
        self.programs.append(
            Program(argv, directory=self.path, label=label, person=MYSELF, env=self.environment, cwd=self.path, **popen)
        )
        return self.programs[-1]

    def run(self, *args: str, status: int) -> str:
        program = self.start(*args)
        assert program.wait(300) == status, str(program)
        return program.output() + program.errors()


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    made = Project(tmp_path)
    yield made
    for program in made.programs:
        program.stop()
    wait_until(lambda: not pids_with_environment(f"PROJECT={tmp_path}"), lambda: "all processes of the run to end")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's tests have an address of their own for the outside")
def test_each_worker_has_a_closed_network_and_reports_explain_failures(project: Project) -> None:
    shutil.copy(SOURCES / "inner_suite.py", project.path / "test_inner.py")
    shutil.copy(SOURCES / "echo_server.py", project.path)
    with socket.create_server(("", 0)) as for_all, socket.create_server(("", 0)) as for_marker:
        ini_port, marker_port = for_all.getsockname()[1], for_marker.getsockname()[1]
        project.environment |= {"OUTSIDE": OUTSIDE, "INI_PORT": str(ini_port), "MARKER_PORT": str(marker_port)}
        (project.path / "allowed.txt").write_text(f"{OUTSIDE}:{ini_port}\n")
        ini = f"[pytest]\nappswitch_allow = @allowed.txt\nappswitch_host_ports = {ini_port}\n"
        (project.path / "pytest.ini").write_text(ini)
        output = project.run("-p", "xdist", "-n", "2", "--dist", "each", "--appswitch", "--strict-markers", status=1)
    assert "2 failed, 8 passed, 2 errors" in output, output
    assert "the marker appswitch " in output
    assert 'tests -> tracker.example: it is outside; to allow it, add @pytest.mark.appswitch(allow=["tracker.' in output
    assert f'allow=["{OUTSIDE}:9"]' in output
    assert f"host_ports=[{marker_port}]" in output
    assert f'allow=["{OUTSIDE}:{marker_port}"]' not in output, "that denial belongs to an earlier test"
    assert re.search(r"AppSwitch output of cache -+\nthe cache is listening", output)
    assert re.search(r"AppSwitch output of db -+\ngw1 is listening", output)


def test_other_plugins_may_serve_the_workers_and_fork(project: Project) -> None:
    shutil.copy(SOURCES / "other_plugins.py", project.path / "conftest.py")
    shutil.copy(SOURCES / "inner_plugins_suite.py", project.path / "test_inner.py")
    with socket.create_server(("127.0.0.1", 0)) as server:
        project.environment["MARKER_PORT"] = str(server.getsockname()[1])
        assert " 2 passed in " in project.run("-p", "xdist", "-n", "1", "--appswitch", status=0)


def test_applications_are_in_the_closed_network_too(project: Project) -> None:
    shutil.copy(SOURCES / "inner_app_suite.py", project.path / "test_inner.py")
    shutil.copy(SOURCES / "echo_server.py", project.path)
    assert " 2 passed in " in project.run("--appswitch", status=0)


def test_pdb_runs_under_the_switch(project: Project) -> None:
    (project.path / "test_it.py").write_text("import socket\ndef test_it(): assert False\n")
    program = project.start("--appswitch", "--pdb", "-p", "xdist", "-n", "auto", stdin=subprocess.PIPE)
    program.stdin.write(b"p 'address', socket.gethostbyname('tests')\ncontinue\n")
    program.stdin.close()
    assert program.wait() == pytest.ExitCode.TESTS_FAILED, str(program)
    assert "('address', '100." in program.output()


def test_ctrl_c_interrupts_a_program(project: Project) -> None:
    (project.path / "test_it.py").write_text(
        "def test_it(appswitch): appswitch.run(['sh', '-c', 'echo is running; sleep 600'])\n"
    )
    program = project.start("--appswitch", "-s")
    program.wait_output("is running")
    os.killpg(program.pid, signal.SIGINT)
    assert program.wait() == pytest.ExitCode.INTERRUPTED, str(program)


def test_unused_it_imports_and_starts_nothing(project: Project) -> None:
    (project.path / "test_it.py").write_text(
        "import os, sys\n"
        "def test_it():\n"
        "    assert [name for name in sys.modules if 'appswitch.' in name] == ['appswitch.pytest_plugin']\n"
        "    assert not [name for name in os.environ if 'APPSWITCH' in name and name != 'APPSWITCH_WITHOUT']\n"
        "    import appswitch.formats\n"
        "    assert 'pytest' not in repr(appswitch.formats.__loader__)\n"
    )
    del project.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"]
    assert "appswitch:" not in project.run(status=0)


def test_without_the_option_the_fixture_works_from_outside(project: Project) -> None:
    (project.path / "test_it.py").write_text(
        "def test_it(appswitch): appswitch.start(['sh', '-c', 'echo hi; sleep 600'], ready='start'); assert False\n"
    )
    output = project.run(status=1)
    assert "AppSwitch output of tests" in output
    assert "run pytest with --appswitch" in output


@pytest.mark.parametrize(
    ("args", "variables", "message"),
    [
        (["-o", "appswitch_host_ports=x"], {}, "takes ports from 1 to 65535"),
        (["-p", "xdist", "-n", "1"], {"APPSWITCH_RANGE": "x"}, "a worker could not start"),
    ],
)
def test_a_run_that_cannot_be_isolated_is_refused(
    project: Project, args: list[str], variables: dict[str, str], message: str
) -> None:
    project.environment |= variables
    output = project.run("--appswitch", *args, status=pytest.ExitCode.USAGE_ERROR)
    assert message in output
    assert "Traceback" not in output


def test_under_an_editors_debugger_only_the_fixture_works(project: Project) -> None:
    shutil.copy(SOURCES / "debugger.py", project.path / "pydevd.py")
    (project.path / "test_it.py").write_text("def test_it(appswitch): pass\n")
    assert "use --pdb" in project.run("-p", "pydevd", "--appswitch", status=pytest.ExitCode.USAGE_ERROR)
    assert " 1 passed in " in project.run("-p", "pydevd", status=0)


def test_a_script_that_calls_pytest_is_not_run_twice(project: Project) -> None:
    script = "import appswitch, pytest; raise SystemExit(pytest.main(['-p', 'appswitch', '--appswitch']))"
    program = project.execute([sys.executable, "-c", script])
    assert program.wait() == pytest.ExitCode.USAGE_ERROR, str(program)
    assert "add `-n 1`" in program.errors()


def save_guide(project: Project) -> dict[str, str]:
    """Save the guide's examples in the project, and return them by file name."""
    need("redis-server")
    need("redis-cli")
    files = dict(_GUIDE_FILE.findall((ROOT / "docs/guides/testing.md").read_text()))
    for name, text in files.items():
        (project.path / name).write_text(text)
    return files


def test_the_tests_of_the_guide_pass(project: Project) -> None:
    count = sum(text.count("def test_") for text in save_guide(project).values())
    assert f" {count} passed in " in project.run("--appswitch", "--strict-markers", "-W", "error", status=0)


def test_the_scripts_of_the_guide_work(project: Project) -> None:
    save_guide(project)
    run_dir = f"/tmp/as-guide-{os.getpid()}"
    project.environment |= {"PATH": f"{Path(sys.executable).parent}:{PATH}", "APPSWITCH_RUN_DIR": run_dir}
    for argv in ([sys.executable, "check.py"], ["sh", "-e", "check.sh"]):
        script = project.execute(argv)
        assert script.wait() == 0, str(script)
        assert "PONG" in script.output()
    os.unlink(f"{run_dir}.log")
