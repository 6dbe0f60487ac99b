"""Other tools' BPF programs on a control group above `appswitch run`."""

import os
import tempfile
from contextlib import ExitStack, closing

import pytest

from appswitch.linux import libc
from appswitch.linux.bpf import loader
from appswitch.linux.bpf.assembler import R0, Assembler
from appswitch.linux.bpf.syscall import object_info
from support import modes
from support.hosts import Hosts
from support.program import wait_until
from system.kernel.using import KERNEL, group_of, need_hooks

pytestmark = pytest.mark.slow

_SOCK_ADDR, _BIND4, _CONNECT4 = 18, 8, 10


@pytest.fixture(scope="module")
def host(appswitch_command):
    need_hooks()
    with closing(Hosts(1, appswitch_command)) as lab:
        lab[0].up("--workers", "1", "--socket-mode", "0666")
        yield lab[0]


class HookedGroup:
    """A new control group with a hook that always gives `verdict`. Commands run in a group below it."""

    def __init__(self, host, attach_type, verdict, flags):
        self.host, self.path = host, tempfile.mkdtemp(dir=group_of(os.getpid()), prefix="other-tool-")
        os.chmod(self.path, 0o755)
        os.mkdir(f"{self.path}/inner")
        asm = Assembler()
        asm.mov(R0, verdict)
        asm.exit()
        with ExitStack() as stack:
            program = stack.enter_context(
                libc.closing_fd(loader.load("guard", asm.assemble(), _SOCK_ADDR, attach_type))
            )
            loader.attach(program, stack.enter_context(libc.closing_fd(os.open(self.path, 0))), attach_type, flags)
            self.hook = f"hook (BPF program guard, id {int.from_bytes(object_info(program, 8)[4:], 'little')})"

    def call(self, *command):
        """Returns the exit code, and the output as one line."""
        script = f'echo $$ >{self.path}/inner/cgroup.procs && exec "$@" 1>&2'
        process = self.host.start(["sh", "-c", script, "-", *command], "hooked", modes.MYSELF)
        return process.wait(), " ".join(process.errors().split())

    def run(self, *options):
        return self.call(*self.host.command_line(["true"], options=options))

    def doctor(self):
        return self.call(self.host.command_line([])[0], "doctor")[1]

    def close(self):
        procs = f"{self.path}/inner/cgroup.procs"
        wait_until(lambda: [name for name, _, _ in os.walk(f"{self.path}/inner")][1:] == [], lambda: procs)
        os.rmdir(f"{self.path}/inner")
        os.rmdir(self.path)


@pytest.mark.extended
def test_an_exclusive_hook_is_named(host):
    with closing(HookedGroup(host, _CONNECT4, 1, 0)) as group:
        status, error = group.run(*KERNEL)
        assert status == 125
        for text in (error, group.doctor()):
            assert f"cgroup_inet4_connect {group.hook} on {group.path} allows no other" in text
            assert "BPF_F_ALLOW_MULTI" in text
        assert group.run() == (0, "")


def test_a_shared_hook_is_no_obstacle(host):
    with closing(HookedGroup(host, _CONNECT4, 1, loader.ALLOW_MULTI)) as group:
        assert group.run(*KERNEL) == (0, "")


@pytest.mark.extended
def test_a_hook_that_refuses_bind_is_named(host):
    with closing(HookedGroup(host, _BIND4, 0, loader.ALLOW_MULTI)) as group:
        doctor = group.doctor()
        assert "the kernel generator is available" not in doctor
        for text in (group.run()[1], group.run(*KERNEL)[1], doctor):
            assert f"cgroup_inet4_bind {group.hook} on {group.path} refuses it" in text
            assert "SocketBindDeny=" in text
        assert f"BPF hook on the control group {group.path}/inner" in group.run("--user", "64123:64123")[1]
