"""The pytest plugin, in real runs of pytest."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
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
OTHER_SYSTEM = [sys.executable, str(SOURCES / "other_system.py")]
WAY_OUT = "to run the tests without AppSwitch, add --no-appswitch or set PYTEST_NO_APPSWITCH=1"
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


@pytest.mark.security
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
    assert "2 failed, 10 passed, 2 errors" in output, output
    assert "the marker appswitch " in output
    assert 'tests -> tracker.example: it is outside; to allow it, add @pytest.mark.appswitch(allow=["tracker.' in output
    assert f'allow=["{OUTSIDE}:9"]' in output
    assert f"host_ports=[{marker_port}]" in output
    assert f'allow=["{OUTSIDE}:{marker_port}"]' not in output, "that denial belongs to an earlier test"
    assert re.search(r"AppSwitch output of cache -+\nthe cache is listening", output)
    assert "AppSwitch output of db" not in output, "it has written nothing since an earlier test"


@pytest.mark.extended
def test_other_plugins_may_serve_the_workers_and_fork(project: Project) -> None:
    shutil.copy(SOURCES / "other_plugins.py", project.path / "conftest.py")
    shutil.copy(SOURCES / "inner_plugins_suite.py", project.path / "test_inner.py")
    with socket.create_server(("127.0.0.1", 0)) as server:
        project.environment["MARKER_PORT"] = str(server.getsockname()[1])
        assert " 2 passed in " in project.run("-p", "xdist", "-n", "1", "--appswitch", status=0)


@pytest.mark.extended
@pytest.mark.skipif(os.geteuid() != 0, reason="only root's tests have an address of their own for the outside")
def test_an_application_needs_no_port_of_the_machine(project: Project) -> None:
    shutil.copy(SOURCES / "inner_busy_ports_suite.py", project.path / "test_inner.py")
    with ExitStack() as stack:
        for name in ("OPENED_PORT", "EXPOSED_PORT", "OTHER_PORT"):
            server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            project.environment[name] = str(server.getsockname()[1])
        reserved = stack.enter_context(socket.socket())  # the switch can bind its port, but no other test gets it
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("", 0))
        project.environment |= {"OUTSIDE": OUTSIDE, "FREE_PORT": str(reserved.getsockname()[1])}
        assert " 2 passed in " in project.run("--appswitch", status=0)


@pytest.mark.security
def test_applications_are_in_the_closed_network_too(project: Project) -> None:
    shutil.copy(SOURCES / "inner_app_suite.py", project.path / "test_inner.py")
    shutil.copy(SOURCES / "echo_server.py", project.path)
    assert " 2 passed in " in project.run("--appswitch", status=0)


@pytest.mark.extended
def test_pdb_runs_under_the_switch(project: Project) -> None:
    (project.path / "test_it.py").write_text("import socket\ndef test_it(): assert False\n")
    program = project.start("--appswitch", "--pdb", "-p", "xdist", "-n", "auto", stdin=subprocess.PIPE)
    program.stdin.write(b"p 'address', socket.gethostbyname('tests')\ncontinue\n")
    program.stdin.close()
    assert program.wait() == pytest.ExitCode.TESTS_FAILED, str(program)
    assert "('address', '100." in program.output()


@pytest.mark.extended
def test_ctrl_c_interrupts_a_program(project: Project) -> None:
    (project.path / "test_it.py").write_text(
        "def test_it(appswitch): appswitch.run(['sh', '-c', 'echo is running; sleep 600'])\n"
    )
    program = project.start("--appswitch", "-s")
    program.wait_output("is running")
    os.killpg(program.pid, signal.SIGINT)
    assert program.wait() == pytest.ExitCode.INTERRUPTED, str(program)


@pytest.mark.extended
def test_unused_it_imports_and_starts_nothing(project: Project) -> None:
    (project.path / "test_it.py").write_text(
        "import os, sys\n"
        "def test_it():\n"
        "    loaded = {name for name in sys.modules if 'appswitch.' in name}\n"
        "    plugin = 'appswitch.testing.pytest_plugin'\n"
        "    assert loaded == {'appswitch.testing', plugin, f'{plugin}.opt_out'}\n"
        "    assert not [name for name in os.environ if 'APPSWITCH' in name and name != 'APPSWITCH_WITHOUT']\n"
        "    import appswitch.util.formats\n"
        "    assert 'pytest' not in repr(appswitch.util.formats.__loader__)\n"
    )
    del project.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"]
    assert "appswitch:" not in project.run(status=0)


@pytest.mark.extended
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
        (["-o", "appswitch_allow='a"], {}, "has an unclosed quote"),
        ([], {"APPSWITCH_RANGE": "x"}, "the private switch cannot start"),
        ([], {"APPSWITCH_WITHOUT": "landlock,socket-guard"}, "Landlock"),
        (["-p", "xdist", "-n", "1"], {"APPSWITCH_RANGE": "x"}, "a worker could not start"),
    ],
)
@pytest.mark.security
def test_a_run_that_cannot_be_isolated_is_refused(
    project: Project, args: list[str], variables: dict[str, str], message: str
) -> None:
    project.environment |= variables
    output = project.run("--appswitch", *args, status=pytest.ExitCode.USAGE_ERROR)
    assert message in output
    assert output.count(WAY_OUT) == 1
    assert "Traceback" not in output


@pytest.mark.extended
def test_under_an_editors_debugger_only_the_fixture_works(project: Project) -> None:
    shutil.copy(SOURCES / "debugger.py", project.path / "pydevd.py")
    (project.path / "test_it.py").write_text("def test_it(appswitch): pass\n")
    assert "use --pdb" in project.run("-p", "pydevd", "--appswitch", status=pytest.ExitCode.USAGE_ERROR)
    assert " 1 passed in " in project.run("-p", "pydevd", status=0)
    assert " 1 skipped in " in project.run("-p", "pydevd", "--appswitch", "--no-appswitch", status=0)


def start_editor(project: Project, test: str) -> Program:
    """Run one test of inner_team_suite.py as an editor's Run button does."""
    adopt(project)
    (project.path / "selected.txt").write_text(f"test_inner.py::{test}")
    return project.execute([sys.executable, str(SOURCES / "editor_runner.py"), "--flavor=mint", "-s", "-W", "error"])


@pytest.mark.extended
def test_an_editors_runner_runs_once_and_its_test_is_inside(project: Project) -> None:
    runner = start_editor(project, "test_private")
    assert runner.wait(300) == 0, str(runner)
    assert " 1 passed in " in runner.output()
    assert "the editor sees: passed" in runner.output()
    assert runner.output().endswith("pytest has returned 0\n")
    assert runner.output().count("conftest.py is loaded") == 1


@pytest.mark.extended
def test_killing_an_editors_runner_ends_its_tests(project: Project) -> None:
    runner = start_editor(project, "test_endless")
    runner.wait_output("is running")
    os.kill(runner.pid, signal.SIGKILL)
    wait_until(lambda: not pids_with_environment(f"PROJECT={project.path}"), lambda: "the tests to end")


@pytest.mark.extended
def test_plugin_objects_of_a_caller_are_not_dropped(project: Project) -> None:
    script = "import pytest; raise SystemExit(pytest.main(['-p', 'appswitch', '--appswitch'], [object()]))"
    program = project.execute([sys.executable, "-c", script])
    assert program.wait() == pytest.ExitCode.USAGE_ERROR, str(program)
    assert "add `-n 1`" in program.errors()
    assert WAY_OUT in program.errors()


def adopt(project: Project) -> None:
    """Give the project a suite for which the private network is the default."""
    shutil.copy(SOURCES / "inner_team_suite.py", project.path / "test_inner.py")
    shutil.copy(SOURCES / "team_conftest.py", project.path / "conftest.py")
    (project.path / "pytest.ini").write_text("[pytest]\naddopts = -p appswitch --appswitch --strict-markers -rs\n")


@pytest.mark.extended
@pytest.mark.parametrize("cause", ["--no-appswitch", "PYTEST_NO_APPSWITCH"])
def test_turned_off_it_skips_the_fixtures_tests_and_says_so(project: Project, cause: str) -> None:
    adopt(project)
    is_option = cause.startswith("--")
    project.environment["PYTEST_NO_APPSWITCH"] = "0" if is_option else "True"
    output = project.run("-q", *([cause, "-p", "xdist", "-n", "1"] if is_option else []), status=0)
    assert "1 passed, 2 skipped" in output
    assert f"needs AppSwitch, which {cause} has turned off" in output
    assert f"appswitch: turned off by {cause}" in output


@pytest.mark.extended
def test_another_system_is_told_in_one_sentence_and_can_turn_it_off(project: Project) -> None:
    adopt(project)
    project.environment["PYTEST_NO_APPSWITCH"] = "false"
    refused = project.execute([*OTHER_SYSTEM, "pytest"])
    assert refused.wait() == pytest.ExitCode.USAGE_ERROR, str(refused)
    assert refused.errors().strip() == f"ERROR: AppSwitch's pytest plugin needs Linux; {WAY_OUT}"
    for args, text in (
        (["pytest", "--no-appswitch"], "1 passed, 2 skipped"),
        (["pytest", "-p", "appswitch", "-o", "addopts="], f"needs Linux; {WAY_OUT}"),
        (["appswitch", "status"], "this command needs Linux"),
    ):
        program = project.execute([*OTHER_SYSTEM, *args])
        program.wait()
        assert text in program.output() + program.errors()


@pytest.mark.extended
def test_another_system_builds_a_wheel_without_compiled_parts(project: Project) -> None:
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE", "LICENSE-MIT"):
        shutil.copy(ROOT / name, project.path)
    for name in ("src", "tools"):
        shutil.copytree(ROOT / name, project.path / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    build = project.execute([*OTHER_SYSTEM, "setup", "-q", "bdist_wheel"])
    assert build.wait(300) == 0, str(build)
    assert len(list(project.path.glob("dist/appswitch-*-py3-none-any.whl"))) == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pytest.ini", "[pytest]\nappswitch_allow = a.example # Ann's\nappswitch_host_ports =\n 1 ; it's old\n 2#x"),
        ("pyproject.toml", "[tool.pytest.ini_options]\nappswitch_allow = 'a.example'\nappswitch_host_ports = [1, '2']"),
        ("pyproject.toml", "[tool.pytest]\nappswitch_allow = ['a.example']\nappswitch_host_ports = [1, 2]"),
        ("pytest.toml", "[pytest]\nappswitch_allow = 'a.example # ours'\nappswitch_host_ports = [1, 2]"),
    ],
    ids=["ini", "ini_options", "tool.pytest", "pytest.toml"],
)
def test_settings_take_numbers_and_comments(project: Project, name: str, text: str) -> None:
    (project.path / name).write_text(text)
    (project.path / "test_it.py").write_text(
        "from appswitch.testing.pytest_plugin.outside import access\n"
        "def test_it(pytestconfig): assert access(pytestconfig) == (('a.example',), ('1', '2'))\n"
    )
    assert " 1 passed in " in project.run(status=0)


@pytest.mark.extended
def test_reports_name_the_cause_and_have_only_the_tests_own_output(project: Project) -> None:
    shutil.copy(SOURCES / "inner_causes_suite.py", project.path / "test_inner.py")
    output = project.run("--appswitch", "--tb=short", status=1)
    assert "2 failed, 1 passed" in output, output
    for line in (
        r"private:80: it listens only on 127.0.0.1, which is private to it; have it listen on 0.0.0.0",
        r"private:81: it listens on 80, but not on 81",
        r"127.0.0.1:80: private has that port, but a localhost of its own",
        r"db(:82)?: its server \(.*\) was ended by signal 9",
        r"127.0.0.1:83: its server \(.*\) was ended by signal 15",
        r"private:84: injected fault",
    ):
        assert re.search(f"^tests -> {line}", output, re.MULTILINE), output
    assert "it is outside" not in output
    assert "no program has this address" not in output
    assert "worker" not in output
    assert (output.count("GET /earlier"), output.count("GET /current")) == (0, 2), output


@pytest.mark.extended
def test_a_report_names_the_worker_that_has_the_server(project: Project) -> None:
    shutil.copy(SOURCES / "inner_workers_suite.py", project.path / "test_inner.py")
    shutil.copy(SOURCES / "echo_server.py", project.path)
    output = project.run("-p", "xdist", "-n", "2", "--dist", "each", "--appswitch", status=1)
    assert "127.0.0.1:8000: a server listens there in worker gw0; each xdist worker has its own" in output, output
    assert "tests -> db: it runs in worker gw0" in output
    assert "127.0.0.1:8001: no instance is ready" in output
    assert "Did another worker start the server?" in output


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


@pytest.mark.extended
def test_the_scripts_of_the_guide_work(project: Project) -> None:
    save_guide(project)
    run_dir = f"/tmp/as-guide-{os.getpid()}"
    project.environment |= {"PATH": f"{Path(sys.executable).parent}:{PATH}", "APPSWITCH_RUN_DIR": run_dir}
    for argv in ([sys.executable, "check.py"], ["sh", "-e", "check.sh"]):
        script = project.execute(argv)
        assert script.wait() == 0, str(script)
        assert "PONG" in script.output()
    os.unlink(f"{run_dir}.log")
