"""A program cannot answer its own trapped calls, even when its switch has been killed."""

import errno
import subprocess
from pathlib import Path

import pytest

from appswitch.features.kernel.launch import preparation
from appswitch.launch.filter_32_bits import TABLE
from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf.classic import ERRNO
from system.hosts.conftest import hosts
from system.security.filters import run

__all__ = ["hosts"]

pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]


def test_a_program_gets_no_listener_after_its_switch_was_killed(hosts, python):
    [host] = hosts(1)
    host.up()
    script = Path(__file__).with_name("src") / "own_listener.py"
    program = host.run([python, script, str(NUMBERS["seccomp"])], stdin=subprocess.PIPE)
    program.wait_output("ready")
    host.kill()
    program.stdin.write(b"\n")
    program.stdin.flush()
    assert program.wait() == 0, program
    assert program.output().split() == ["ready", "installed", "EFAULT", "EBUSY"]


@pytest.mark.parametrize("pointer", [0x10000, 1 << 32])
def test_32_bit_calls_and_the_kernel_generator_get_none_either(pointer):
    assert run(TABLE.seccomp, 1, 8, pointer, arch=TABLE.arch) == ERRNO | errno.EBUSY
    assert run(NUMBERS["seccomp"], 1, 8, pointer, code=preparation.build_filter(debuggers=False)) == ERRNO | errno.EBUSY
