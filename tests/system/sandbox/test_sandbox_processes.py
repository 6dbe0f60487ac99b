"""A sandbox leaves the user's other processes and terminal alone, and is itself an ordinary job."""

import shutil
from pathlib import Path

import pytest

from support import needs
from support.modes import ORDINARY
from system.sandbox.laptop import WAYS

pytestmark = pytest.mark.slow

SOURCES = Path(__file__).with_name("src")
#: Each changes the process `pid`.
CHANGES = (
    "os.kill(pid, 0)",
    "resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))",
    "os.sched_setaffinity(pid, os.sched_getaffinity(0))",
    "os.sched_setparam(pid, os.sched_param(0))",
    "os.sched_setscheduler(pid, os.SCHED_BATCH, os.sched_param(0))",
    "os.setpriority(os.PRIO_PROCESS, pid, 19)",
    "set_scheduling(pid)",
    "set_io_priority(1, pid)",
)


def outcomes(actor, target):
    actor(f"import resource; pid = {target}")
    return {actor.errno(change) for change in CHANGES}


def test_it_changes_its_own_processes_and_no_others(laptop, way):
    other = laptop.switch.start(["sleep", "600"], "other", ORDINARY)
    try:
        assert outcomes(laptop.actor(sandbox=False, way=way), other.pid) == {None}
        actor = laptop.actor(way=way)
        assert outcomes(actor, other.pid) == {"EPERM"}
        assert actor.errno("resource.prlimit(pid, resource.RLIMIT_CORE)") is None, "it only reads"
        assert outcomes(actor, laptop.actor().pid) == {"EPERM"}, "another sandbox"
    finally:
        other.stop()
    assert outcomes(actor, "subprocess.Popen(['sleep', '600']).pid") == {None}
    actor("os.kill(pid, 9), os.waitpid(pid, 0)")
    assert outcomes(actor, "pid") == {"ESRCH"}
    actor("thread = threading.Thread(target=time.sleep, args=[600], daemon=True); thread.start()")
    assert outcomes(actor, "thread.native_id") == {None}
    # Its process group may have the other commands of a pipeline.
    assert actor.errno("os.setpriority(os.PRIO_PGRP, 0, 19)") == "EPERM"
    assert actor.errno("set_io_priority(2, 0)") == "EPERM"


def test_ids_of_a_nested_pid_namespace_are_its_own(laptop):
    laptop.run(
        "unshare --user --map-current-user --pid --fork sh -ec 'sleep 9 & renice -n 5 $!; prlimit -p $! --core=0'"
    )


def test_terminal_input_keyrings_and_shared_memory_are_closed(laptop, way):
    control, actor = laptop.actor(sandbox=False, way=way), laptop.actor(way=way)
    control(f"open_shared_memory({control.pid}, 0o1600)")
    try:
        attempts = ["terminal_request(0x5412)", "terminal_request(0x541C)", "open_user_keyring()"]
        attempts.append(f"open_shared_memory({control.pid})")
        assert [control.errno(attempt) for attempt in attempts] == ["ENOTTY", "ENOTTY", None, None]
        assert [actor.errno(attempt) for attempt in attempts] == ["EPERM", "EPERM", "ENOSYS", "ENOENT"]
    finally:
        control(f"remove_shared_memory({control.pid})")


@pytest.mark.x86_64
def test_the_calls_of_32_bit_programs_are_checked_too(laptop):
    needs.compile_c(str(SOURCES / "calls_32_bits.c"), str(laptop.project / "calls"))
    command = "shell('./calls; true')[1].split()"
    assert laptop.actor(sandbox=False)(command) == ["-25", "0"]
    assert laptop.actor()(command) == ["-1", "-1"]


def test_resizing_job_control_and_the_exit_code_are_native(laptop, python, way):
    for name in ("terminal.py", "interactive.py"):
        shutil.copy(SOURCES / name, laptop.project)
    options, env = WAYS[way]
    command = laptop.switch.command_line([python, "interactive.py"], options=["--sandbox", *options])
    job = laptop.switch.start([python, "terminal.py", *command], "job", ORDINARY, laptop.env | env, cwd=laptop.project)
    job.wait()
    assert job.output().splitlines() == ["ready", "30 99", "SIGTSTP", "interrupted", "7"], str(job)


def test_a_kernel_without_the_signal_scope_is_named(laptop):
    without = {"APPSWITCH_WITHOUT": "landlock"}
    done = laptop.run(f"kill -0 {laptop.actor().pid}", "--egress", "allow", env=without)
    assert "can still send signals to your other processes" in done.stderr
    assert laptop.run("true").stderr == ""
