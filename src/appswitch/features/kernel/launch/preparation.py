"""Prepares this process for `--generator kernel`, which handles TCP with BPF programs on a control group.

The process stays in the host's network namespace and enters a new control group. A private namespace is still created,
because the switch opens all sockets other than TCP there. The switch listens on the *fallback* socket for the connects
that the BPF programs cannot decide.
"""

import errno
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from appswitch.features.kernel.launch import network_files
from appswitch.launch import (
    confine,
    filter,
    host_files,
    io_uring_filter,
    landlock_filter,
    listener_guard,
    namespace_setup,
)
from appswitch.launch.confine import Handover, LaunchError
from appswitch.launch.namespace_setup import NamespacePlan
from appswitch.linux import libc
from appswitch.linux.arch import AUDIT_ARCH, MACHINE, NUMBERS
from appswitch.linux.bpf.classic import ALLOW, NOTIFY, FilterAssembler
from appswitch.linux.isolation import mounts, namespace, program_cgroup
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import seccomp

#: glibc reaches the host's resolvers through sockets in these directories. Those resolvers do not know our names and
#: connect() is not trapped, so the directories are hidden.
_RESOLVER_DIRECTORIES = ("/var/run/nscd", "/run/systemd/resolve")
_OTHER_GENERATOR = "leave --generator kernel out"


@contextmanager
def confined(plan: NamespacePlan, uid: int) -> Iterator[Handover]:
    """Confine this process like `confine.confine`, but for the kernel generator. It must be root. Raises LaunchError.

    `uid` is the user that it switches to afterwards. The control group is removed if the block ends without an exec.
    """
    if namespace.sysctl("net.ipv6.bindv6only") == "1":
        raise LaunchError(f"the kernel generator needs net.ipv6.bindv6only=0: set that, or {_OTHER_GENERATOR}")
    with ExitStack() as stack:
        try:
            with open("/proc/self/ns/net", "rb") as host:
                program_namespace = namespace_setup.build(plan._replace(kernel_generator=True))
                namespace_setup.add_link_local_to_loopback(plan)  # the only scope that the host's sockets can report
                diags = confine.diag_sockets()
                _uid, (gid, *_) = plan.ids or (os.geteuid(), [os.getegid()])
                for diag in diags:  # they tell the switch the program's group
                    os.fchown(diag, -1, gid)
                namespace_inode = procfs.network_namespace(os.getpid())
                _pin_namespace(plan.private_dir)
                network_files.install(plan.private_dir)
                libc.call_named(os.setns, host.fileno(), os.CLONE_NEWNET)
            network_files.hide_fast_open()
            with suppress(FileNotFoundError):
                host_files.set_owner(plan.private_dir, uid)
            for directory in _RESOLVER_DIRECTORIES:
                with suppress(FileNotFoundError):
                    namespace.mount_tmpfs(directory)
        except namespace_setup.SetupError as error:
            raise LaunchError(str(error)) from None
        except OSError as error:
            remedy = namespace_setup.remedy(error, "run it as the host's root")
            raise LaunchError(f"the program cannot be confined ({error.strerror}): {remedy}") from None
        try:
            group = stack.enter_context(program_cgroup.entered(namespace_inode, plan.addresses[0]))
            fallback = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK).detach()
        except OSError as error:
            raise LaunchError(
                f"cannot create a control group for the program ({error.strerror}): make the cgroup2 file system "
                f"writable (in a systemd unit, ProtectControlGroups=no), or {_OTHER_GENERATOR}"
            ) from None
        prefix = landlock_filter.build()
        try:
            main = build_filter(debuggers=plan.traps_debuggers, io_uring=plan.io_uring)
            listener = seccomp.install(prefix + main, flags=plan.wait_flags)
        except seccomp.AlreadyFiltered, OSError:
            raise LaunchError(
                f"the kernel generator needs a seccomp listener, and cannot get one here: {_OTHER_GENERATOR}"
            ) from None
        handover = confine.handover(listener, program_namespace, diags)
        counts = handover.counts | {"cgroup": 1, "fallback": 1}
        yield handover._replace(fds=[*handover.fds, group, fallback], counts=counts)


def _pin_namespace(private_dir: str) -> None:
    """Keep the namespace alive as long as the program, even without a switch, so that its inode is not reused."""
    os.close(os.open(f"{private_dir}/net", os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
    mounts.mount_over(f"{private_dir}/net", "/proc/self/ns/net")


def build_filter(*, debuggers: bool, io_uring: bool = False) -> bytes:
    """Return a filter that traps bind(), listen(), interface ioctls, and socket() for everything but TCP.

    It refuses the same calls as `filter.build`, and treats `debuggers` and `io_uring` as that does.
    """
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, no="refuse")
    asm.load_nr()
    if MACHINE == "x86_64":
        asm.jump_at_least(filter.X32_BIT, yes="refuse")
    if debuggers:
        filter.add_debugger_trap(asm)
    for name in ("bind", "listen"):
        asm.jump_equal(NUMBERS[name], yes="trap")
    for name in ("socket", "ioctl", "sendto", "sendmsg", "sendmmsg", "setns"):
        asm.jump_equal(NUMBERS[name], yes=name)
    io_uring_filter.add(asm, NOTIFY, allows_rings=io_uring)
    listener_guard.add(asm, NUMBERS["seccomp"])
    asm.ret(ALLOW)
    asm.label("refuse")
    asm.fail(errno.ENOSYS)
    asm.label("trap")
    asm.ret(NOTIFY)
    filter.add_socket(asm, others=NOTIFY)
    filter.add_guards(asm, NOTIFY)
    return asm.assemble()
