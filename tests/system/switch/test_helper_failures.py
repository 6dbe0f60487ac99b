"""A helper process that dies of an exception says so. Each test replaces one of its functions with None."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import appswitch
from appswitch.linux.host import probe
from support import modes
from support.constants import environment_with
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.security]

own_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
ERROR = "'NoneType' object is not callable"


def breaking(folder, function):
    return environment_with(folder, {function: None}) | {"APPSWITCH_WITHOUT": "launcher"}


def await_in_log(switch):
    log = switch.run_dir / "switch.log"
    wait_until(lambda: log.exists() and ERROR in log.read_text(), lambda: "the error in the log")
    log.write_text("")  # a traceback would fail the test at its end


def test_no_process_exits_in_a_finally_clause_that_would_hide_an_exception():
    source = Path(appswitch.__file__).parent
    exits = re.compile(r"finally:\s+os\._exit\(")
    found = {str(path.relative_to(source)) for path in source.rglob("*.py") if exits.search(path.read_text())}
    reporting = {"linux/process/forked.py", "app/command.py"}
    entering_namespaces = {"linux/isolation/other_namespace.py", "switch/supervisor/programs/mount_namespaces.py"}
    assert found - entering_namespaces == reporting


def test_a_failure_is_one_printable_line(monkeypatch, capfd):
    def fail():
        raise ValueError("two\nlines\x1b[2J")

    monkeypatch.setattr(probe, "_probe_all", fail)
    assert probe.missing()
    [line] = capfd.readouterr().err.splitlines()
    assert line.startswith("appswitch: a probe of the kernel failed unexpectedly (ValueError at test_helper_failures")
    assert line.isprintable()


@own_mode
def test_the_hosts_writer_uses_the_programs_standard_error(switch, tmp_path):
    env = breaking(tmp_path, "launch.hosts_writer.select")
    program = switch.run(["sleep", "600"], options=["--hosts-cache"], env=env)
    wait_until(lambda: "appswitch-hosts failed unexpectedly (AttributeError" in program.errors(), program.errors)


@own_mode
def test_the_check_runner_uses_the_log(switch, tmp_path):
    env = breaking(tmp_path, "launch.check_runner._poll_readable")
    switch.run(["sleep", "600"], name="web", options=["--health=cmd:true", "--health-interval=0.1"], env=env)
    await_in_log(switch)


@own_mode
def test_a_tracer_that_fails_before_it_attaches_uses_the_log(new_switch, tmp_path):
    """A switch in the foreground logs to its standard error, which a tracer has closed."""
    switch = new_switch(env=breaking(tmp_path, "trap.tracer.process.Tracer"))
    command = [switch.command_line([])[0], "up", "--foreground"]
    switch.start(command, "up", switch.mode.switch_owner).wait_output("is up in")
    assert switch.run(["true"], options=["--generator=ptrace"]).wait() != 0
    await_in_log(switch)


def test_the_manager_of_a_private_network_uses_its_owners_standard_error(tmp_path):
    env = os.environ | breaking(tmp_path, "testing.manager._stop_trees") | {"APPSWITCH_DEBUG_PYTHON": "1"}
    code = "from appswitch.testing.manager_client import start_manager; start_manager([]).close()"
    assert ERROR in subprocess.run([sys.executable, "-c", code], env=env, capture_output=True, text=True).stderr
