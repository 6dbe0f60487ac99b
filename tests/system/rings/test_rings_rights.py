"""A ring has the rights and limits of the thread that asks for it, not those of the worker."""

import os
import resource
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.linux.isolation import control_groups
from appswitch.linux.process import rights
from support.modes import MODES, MYSELF
from support.program import wait_until
from support.switch import Switch
from system.rings.using import OPTION, with_rings
from system.service.acting import Actor

pytestmark = [pytest.mark.security, pytest.mark.slow]

MIB = 1 << 20
LIMIT = "import resource; resource.setrlimit(resource.RLIMIT_MEMLOCK, ({0}, {0}))"
#: The kernel counts locked memory for each user, so no other test may have these.
USERS = (64201, 64202, 64203)


@pytest.fixture(scope="module")
def roots_switch(appswitch_command):
    if MYSELF.uid != 0:
        pytest.skip("only root's switch serves other users")
    with closing(Switch(MODES[0], appswitch_command)) as switch:
        switch.up()
        yield switch


@pytest.fixture
def as_user(roots_switch, actor_file, python):
    """Start actors by root's `run --user`."""
    started = []

    def start(user):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        options = [OPTION, "--user", user] if user else [OPTION]
        started.append(Actor(roots_switch.run([python, "-S", actor_file], options=options, **pipes)))
        return with_rings(started[-1])

    yield start
    for each in started:
        each.close()


def test_locked_memory_is_limited_as_natively(ring_actor, native):
    results = []
    for each in (native, ring_actor()):
        each(LIMIT.format(4 * MIB))
        results.append([each.errno(f"Ring().lock({size * MIB})") for size in (1, 5)])
        each(LIMIT.format(0))
        results[-1].append(each.errno("Ring().close()"))  # some kernels count the ring itself
    assert results[0] == results[1]
    assert results[1][0] is None
    assert results[1][1] == "ENOMEM" or native("os.getuid()") == 0


def test_a_creator_takes_the_callers_limit_for_the_kernels_that_count_the_ring_itself(native):
    native(LIMIT.format(12345))
    caller = rights.of_thread(native.pid)
    if not (child := os.fork()):
        try:
            with rights.assumed(caller):
                os._exit(resource.getrlimit(resource.RLIMIT_MEMLOCK) != (12345, 12345))
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


def test_locked_memory_counts_for_the_programs_own_user(as_user):
    first, second, other = (as_user(f"{uid}:{uid}") for uid in (USERS[0], USERS[0], USERS[1]))
    for each in (first, second, other):
        each(LIMIT.format(4 * MIB))
    lock = f"(ring := Ring()).lock({3 * MIB})"
    assert [each.errno(lock) for each in (first, second, other)] == [None, "ENOMEM", None]


def test_a_program_that_gives_up_privileges_gives_them_up_for_new_rings(as_user):
    program = as_user(None)
    program(LIMIT.format(MIB))
    lock = f"result_of(Ring().lock, {2 * MIB})"
    assert program(lock) == "done"
    assert program(f"in_child(lambda: os.setuid({USERS[2]}) or {lock})") == "ENOMEM"
    no_capabilities = "ring_libc.capset(memory(struct.pack('Ii', 0x20080522, 0)), memory(bytes(24)))"
    assert program(f"in_child(lambda: {no_capabilities} or {lock})") == "ENOMEM"
    new_user_namespace = "ring_libc.unshare(0x10000000)"  # there it has all capabilities
    assert program(f"in_child(lambda: {new_user_namespace} or {lock})") == "ENOMEM"


def test_operations_have_the_programs_access_to_files(as_user, tmp_path):
    (secret := tmp_path / "secret").touch(0o600)
    open_at = f"Ring().do(18, -100, memory({os.fsencode(secret)!r} + bytes(1)), entry_flags=ASYNC)"
    assert as_user(None).errno(open_at) is None
    assert as_user(f"{USERS[1]}:{USERS[1]}").errno(open_at) == "EACCES"


def test_a_rings_memory_is_charged_to_the_programs_control_group(as_user):
    own = [Path(each) for each in control_groups.directories_of(os.getpid())]
    if version_1 := [each for each in own if (each / "memory.usage_in_bytes").exists()]:
        parent, usage = version_1[0], "memory.usage_in_bytes"
    else:
        parent, usage = Path(control_groups.own().mount), "memory.current"
        if "memory" not in (parent / "cgroup.subtree_control").read_text():
            pytest.skip("the memory controller is not enabled")
    program = as_user(f"{USERS[1]}:{USERS[1]}")
    (group := parent / f"rings-{program.pid}").mkdir()
    try:
        (group / "cgroup.procs").write_text(str(program.pid))
        program("rings = [Ring(entries=16384) for _ in range(4)]")  # each has 1.5 MiB
        wait_until(lambda: (group / "cgroup.procs").read_text().split() == [str(program.pid)], lambda: "no helper")
        assert int((group / usage).read_text()) > 6 * MIB
    finally:
        program.close()
        wait_until(lambda: not (group / "cgroup.procs").read_text(), lambda: "an empty group")
        group.rmdir()
