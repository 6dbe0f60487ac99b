"""What a ring may do, and the part of the filter that belongs to it."""

import errno

import pytest

from appswitch.features.kernel.launch import preparation
from appswitch.launch import filter, ptrace_filter
from appswitch.launch.filter_32_bits import TABLE
from appswitch.linux.arch import NR
from appswitch.linux.bpf.classic import ALLOW, ERRNO, NOTIFY
from appswitch.model.serving import rings
from system.security.filters import run

pytestmark = pytest.mark.security


def test_network_operations_and_unknown_ones_are_forbidden():
    known, future = frozenset(range(64)), frozenset(range(256))
    assert known - rings.operations(future, has_hooks=True) == {45, 46, 56, 57, 58}
    assert known - rings.operations(future, has_hooks=False) == {9, 13, 16, 26, 45, 46, 47, 48, 56, 57, 58}
    assert rings.operations(future, has_hooks=True) <= known


def test_flags_that_would_use_the_creator_or_are_unknown_are_refused():
    refused = [bit for bit in range(32) if rings.setup_flags(1 << bit) is None]
    assert refused == [1, 2, 6, 12, 13, 14, 15, *range(18, 32)]


def test_no_flag_is_dropped_but_the_one_that_the_worker_checks():
    accepted = sum(1 << bit for bit in range(32) if rings.setup_flags(1 << bit) is not None)
    assert rings.setup_flags(accepted) == accepted - rings.ATTACH_WQ


@pytest.mark.parametrize(("disabled", "expected"), [(0, [False, False]), (1, [False, True]), (2, [True, True])])
def test_the_kernels_setting_exempts_only_its_group(disabled, expected):
    assert [rings.is_disabled_for(groups, disabled, 7) for groups in ([1, 7], [1])] == expected


@pytest.mark.parametrize(
    "code",
    [filter.build(io_uring=True), preparation.build_filter(debuggers=True, io_uring=True)],
    ids=["seccomp", "kernel"],
)
def test_the_filter_traps_creation_and_probes_and_refuses_unknown_opcodes(code):
    assert (run(NR.io_uring_setup, code=code), run(NR.io_uring_enter, code=code)) == (NOTIFY, ALLOW)
    for opcode in range(256):
        expected = NOTIFY if opcode == 8 else ALLOW if opcode <= max(rings.REGISTER_OPCODES) else ERRNO | errno.EINVAL
        assert {run(NR.io_uring_register, 3, opcode | bit, code=code) for bit in (0, 1 << 31, 1 << 32)} == {expected}
    for number in (NR.io_uring_setup, NR.io_uring_enter, NR.io_uring_register):
        assert run(number, arch=TABLE.arch, code=code) == ERRNO | errno.ENOSYS


def test_a_tracers_filter_leaves_no_ring_to_an_outer_listener():
    assert run(NR.io_uring_setup, code=ptrace_filter.build(())) == ERRNO | errno.ENOSYS
