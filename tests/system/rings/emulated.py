"""`kernel.io_uring_disabled` applies to the program.

It is a global setting, so only `make check WHAT=kernels` runs this file.
"""

import socket
from contextlib import closing
from pathlib import Path

import pytest

from support.modes import MODES, MYSELF, Person
from system.rings.using import OPTION, with_rings
from system.service.acting import start_actor

DISABLED, GROUP = (Path("/proc/sys/kernel", name) for name in ("io_uring_disabled", "io_uring_group"))
OTHER_GROUP = 64210

pytestmark = pytest.mark.security


@pytest.fixture(autouse=True)
def _restored_settings():
    assert socket.gethostname() == "emulated", "this test changes settings of the whole machine"
    if not DISABLED.exists():
        pytest.skip("this kernel cannot disable io_uring")
    yield
    DISABLED.write_text("0")
    GROUP.write_text("-1")


def test_the_setting_applies_as_natively(shared, ring_actor, native):
    program = ring_actor()
    results = []
    for disabled, group in ((0, -1), (1, -1), (1, OTHER_GROUP), (1, shared.mode.program_owner.gid), (2, -1)):
        DISABLED.write_text(str(disabled))
        GROUP.write_text(str(group))
        results.append(program.errno("Ring().close()"))
        assert results[-1] == native.errno("Ring().close()")
    for_others = None if shared.mode.program_owner.uid == 0 else "EPERM"
    assert results == [None, for_others, for_others, None, "EPERM"]
    assert "kernel.io_uring_disabled" in shared.check(["true"], options=[OPTION], status=125).stderr


@pytest.mark.parametrize("shared_mode", [MODES[0], MODES[2]], ids=str, indirect=True)
def test_the_programs_groups_count_and_not_the_switchs(shared, ring_actor):
    owner = shared.mode.program_owner
    program = ring_actor(user=Person(owner.uid, OTHER_GROUP))
    if owner.uid == 0:
        program(f"os.setgid({OTHER_GROUP}); os.setuid(64201)")
    DISABLED.write_text("1")
    GROUP.write_text(str(shared.mode.switch_owner.gid))
    assert program.errno("Ring().close()") == "EPERM"
    GROUP.write_text(str(OTHER_GROUP))
    assert program.errno("Ring().close()") is None


@pytest.mark.parametrize("mode", [MODES[1]], ids=str, indirect=True)
def test_an_ordinary_users_switch_does_not_lend_its_group(new_switch, mode, actor_file, python):
    switch, owner = new_switch(), mode.switch_owner
    with_group = ["setpriv", f"--reuid={owner.uid}", f"--regid={owner.gid}", f"--groups={OTHER_GROUP}"]
    assert switch.start([*with_group, switch.command_line([])[0], "up"], "up", MYSELF).wait() == 0
    with closing(with_rings(start_actor(switch, actor_file.parent, python, options=[OPTION]))) as program:
        GROUP.write_text(str(OTHER_GROUP))
        assert program.errno("Ring().close()") is None
        DISABLED.write_text("1")
        assert program.errno("Ring().close()") == "EPERM"
