"""A sandbox leaves the user's other processes and terminal alone, and is itself an ordinary job."""

import re
import shlex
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
        assert outcomes(actor, other.pid) == {"ESRCH"}
        sharing = laptop.actor("--share-processes", way=way)
        assert outcomes(sharing, other.pid) == {"EPERM"}
        assert sharing.errno("resource.prlimit(pid, resource.RLIMIT_CORE)") is None, "it only reads"
        assert {sharing.errno(f"read('/proc/{other.pid}/{name}')") for name in ("environ", "root/etc")} == {"EACCES"}
        assert outcomes(sharing, actor.pid) == {"EPERM"}, "another sandbox"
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


def test_other_processes_do_not_exist_and_its_init_reveals_nothing(laptop, way):
    other = laptop.switch.start(["sh", "-c", "sleep 600; : --password=made-up"], "other", ORDINARY)
    try:
        search = "shell('grep -las password=made-[u]p /proc/[0-9]*/cmdline; true')[1]"
        assert f"/proc/{other.pid}/" in laptop.actor(sandbox=False, way=way)(search)
        actor = laptop.actor(way=way)
        assert actor(search) == ""
    finally:
        other.stop()
    assert actor("sorted(filter(str.isdigit, os.listdir('/proc')))") == ["1", "2"]
    assert {actor.errno(f"read('/proc/1/{name}')") for name in ("environ", "mem")} == {"EACCES"}


def test_a_signal_to_its_group_stays_inside_on_any_kernel(laptop):
    def receivers(*prefix):
        command = shlex.join([*prefix, "sh", "-c", "trap 'echo inside' USR1; kill -USR1 0"])
        return laptop.native(f"trap 'echo outside' USR1; {command}").split()

    run = laptop.switch.command_line([], options=["--sandbox", "--egress", "allow"])
    assert receivers() == ["inside", "outside"]
    assert receivers(*run) == receivers("env", "APPSWITCH_WITHOUT=landlock", *run) == ["inside"]


def test_only_a_sandbox_that_shares_processes_needs_the_signal_scope(laptop):
    keywords = {"env": {"APPSWITCH_WITHOUT": "landlock"}}
    script = f"kill -0 {laptop.actor().pid}"
    assert "No such process" in laptop.run(script, "--egress", "allow", status=1, **keywords).stderr
    done = laptop.run(script, "--egress", "allow", "--share-processes", **keywords)
    assert "can still send signals to your other processes" in done.stderr


def test_without_its_own_proc_a_sandbox_starts_only_by_consent(laptop):
    script = (SOURCES / "with_covered_proc.sh").read_text()
    words = ["unshare", "--map-current-user", "--keep-caps", "--mount", "sh", "-c", script, "sh"]
    command = [*words, laptop.switch.command_line([])[0]]
    program = laptop.switch.start(command, "covered", ORDINARY, laptop.env, cwd=laptop.project)
    assert (program.wait(), program.output()) == (0, "by the option\nby the variable\n"), program
    assert len(re.findall("cannot mount its own /proc .* --share-processes", program.errors())) == 2, program
    assert "leave one out" in laptop.refusal("--share-processes", "--leftovers", "stop")
