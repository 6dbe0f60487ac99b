"""The checks around rings that need no switch."""

import os
from contextlib import closing as closed_after

import pytest

from appswitch.linux.isolation import control_groups
from appswitch.linux.process import closing
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.switch.program_request import check_request
from appswitch.switch.supervisor.programs import epoll_trap
from system.rings.src.ring import Ring

pytestmark = [pytest.mark.security, pytest.mark.slow]


def test_a_shared_process_does_not_close_a_programs_ring_itself():
    with closed_after(Ring()) as ring:
        assert closing.may_block(ring.fd)


def test_root_does_not_follow_a_control_groups_path_out_of_the_hierarchy(monkeypatch):
    own = control_groups._memory_membership("self")
    monkeypatch.setattr(control_groups, "_memory_membership", lambda tid: own if tid == "self" else f"{own}/../other")
    with pytest.raises(OSError, match="not visible"):
        control_groups.other_memory_group(os.getpid())


@pytest.mark.parametrize("io_uring", [None, True])
def test_epoll_ctl_is_never_trapped_for_a_program_with_rings(io_uring):
    given = {ProgramSpec.trap_epoll: "auto", ProgramSpec.io_uring: io_uring}
    request = check_request(ProgramSpec(given).request(), ["nginx"])
    settled = epoll_trap.apply(request, os.getpid(), has_reader=False, is_container=False)
    assert settled.options.traps_epoll is not bool(io_uring)
