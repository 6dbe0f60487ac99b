"""Confines the process of `appswitch run` so that its network calls are trapped. `execution` then starts the program.

The switch's settings come in as a `NamespacePlan`, and the descriptors for the switch go out as a `Handover`, so this
module does not depend on how they travel. It imports as little as possible, because every program start waits for it.

The program's own sockets are made in an empty network namespace, so they lead nowhere. The filter refuses what could
leave it (`filter.py`), and Landlock denies a connect() that the kernel finishes after the descriptor was swapped. The
switch never connects, binds or listens on a used socket of the host, which it recognizes by SO_NETNS_COOKIE. At port 1
of the program's loopback and behind a listener, it takes only the connection that it has just made itself. A connection
that brings descriptors before accept() is closed. tests/system/security tries each of these ways out.
"""

import errno
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from appswitch.launch import epoll_filter, filter, landlock_filter, namespace_setup, outer_listener, sysfs
from appswitch.launch.namespace_setup import NamespacePlan
from appswitch.linux import arch
from appswitch.linux.bpf.classic import NOTIFY, TRACE
from appswitch.linux.isolation import landlock, program_cgroup
from appswitch.linux.process import procfs
from appswitch.linux.sockets import diag_socket
from appswitch.linux.syscalls import seccomp
lazy from appswitch.launch import ptrace_filter
lazy from appswitch.linux.host import privileges

_is_environment_replaced = False


class LaunchError(Exception):
    """The process cannot be confined. The message gives the cause and the remedy in one sentence."""


class Handover(NamedTuple):
    """The descriptors that the switch needs to serve a program."""

    fds: list[int]
    counts: dict[str, int]  # the number of `fds` for each role, in order
    device: dict[str, Any]  # describes the network device among them


def is_nested() -> bool:
    """Return whether this process already runs under AppSwitch."""
    if program_cgroup.of_group(os.getpid()):
        return True
    # Without /proc this is false, and installing the filter will reveal it.
    return procfs.has_device("self", namespace_setup.DEVICE) and procfs.has_seccomp_filter("self")


def check_nested() -> None:
    """Raise LaunchError if this process is already under AppSwitch. The kernel allows only one seccomp listener."""
    if is_nested():
        raise LaunchError(
            "`appswitch run` inside a program that is already under AppSwitch cannot work, because the kernel allows a "
            "program only one supervisor: start this one from outside"
        )


def ptrace_filter_for(generator: str, *, sandbox: bool = False) -> bytes | None:
    """Return the ptrace filter if this value of --generator resolves to ptrace, or else None. Raises LaunchError."""
    if generator not in ("auto", "ptrace"):
        return None
    try:
        intercepted = outer_listener.find()
    except OSError as error:
        if generator == "auto":
            return None  # the attempt with seccomp will report the cause
        raise LaunchError(
            f"cannot test the seccomp filter that this process is already under ({error.strerror}): use --generator "
            "seccomp, or start appswitch outside that filter"
        ) from None
    if intercepted is None and generator == "auto":
        return None

    return ptrace_filter.build(intercepted or (), sandbox=sandbox, raw_icmp=os.geteuid() == 0)


def confine(plan: NamespacePlan, ptrace_filter: bytes | None = None) -> Handover:
    """Create the namespaces, and irreversibly apply the Landlock ban on TCP connects and the seccomp filter.

    From now on, calls such as connect() and getsockname() block until a worker has the seccomp listener. sendmsg() and
    recvmsg() on an open connection do not. Raises LaunchError if a step fails; the caller must then report it and exit.
    """
    if not arch.SUPPORTED:
        raise LaunchError(f"AppSwitch supports x86_64 and aarch64, not {arch.MACHINE}: run it on such a machine")
    try:
        program_namespace = namespace_setup.build(plan)
        if plan.private_dir:
            sysfs.install(plan.private_dir)
        diags = diag_sockets()
        if not (plan.sandbox and plan.allow_renames):  # that sandbox applies the ban itself, after its mounts
            landlock.deny_tcp_connect(allow_renames=plan.allow_renames)
    except namespace_setup.SetupError as error:
        raise LaunchError(_explain(error)) from None
    except OSError as error:
        advice = "check that Landlock and sock_diag are allowed here, or run appswitch outside of this container"
        remedy = namespace_setup.remedy(error, advice)
        raise LaunchError(f"the program cannot be confined ({error.strerror or error}): {remedy}") from None
    trap = NOTIFY if ptrace_filter is None else TRACE
    prefix = landlock_filter.build(trap)
    prefix += epoll_filter.build(trap) if plan.traps_epoll else b""
    try:
        if ptrace_filter is not None:
            seccomp.install(prefix + ptrace_filter, listener=False)
            return handover(None, program_namespace, diags)
        main = filter.build(
            raw_icmp=not plan.user, debuggers=plan.traps_debuggers, sandbox=plan.sandbox, io_uring=plan.io_uring
        )
        listener = seccomp.install(prefix + main, flags=plan.wait_flags)
    except seccomp.AlreadyFiltered:
        raise LaunchError(
            "this process is already under another seccomp supervisor, and the kernel allows only one: use --generator "
            "ptrace or auto, or start appswitch outside that supervisor (on WSL2, set networkingMode=nat in .wslconfig)"
        ) from None
    except OSError as error:
        raise LaunchError(
            f"system calls cannot be trapped ({error.strerror}): the kernel must have seccomp user notification "
            "(Linux 5.14 or later), and a container around this must allow seccomp(2)"
        ) from None
    return handover(listener, program_namespace, diags)


def _explain(error: namespace_setup.SetupError) -> str:
    """Return the error's message. For a permission error, list every missing privilege, not only this step's."""
    if error.errno not in (errno.EPERM, errno.EACCES):
        return str(error)

    return privileges.with_remedy(str(error), privileges.current())


def diag_sockets() -> list[int]:
    """Open the sock_diag sockets through which the switch's processes inspect the current network namespace."""
    return [diag_socket.open_socket().detach() for _ in range(3)]


def handover(listener: int | None, namespace: namespace_setup.ProgramNamespace, diags: list[int]) -> Handover:
    """Collect the descriptors for the switch. `listener` is the seccomp listener, which ptrace does not have."""
    acceptors = namespace.acceptor_v4, namespace.acceptor_v6, namespace.acceptor_mapped
    by_role = {
        "listener": [] if listener is None else [listener],
        "device": [namespace.device_fd],
        "acceptors": [fd for fd in acceptors if fd >= 0],
        "diags": diags,
        "dns": namespace.dns,
        "route": namespace.route,
    }
    return Handover(
        [fd for fds in by_role.values() for fd in fds],
        {role: len(fds) for role, fds in by_role.items()},
        {"kind": namespace.device_kind, "ifindex": namespace.device_ifindex},
    )


def replace_environment(environment: Mapping[str, str]) -> None:
    """Make this forked process act as if it had inherited `environment`."""
    global _is_environment_replaced
    os.environ.clear()
    os.environ.update(environment)
    _is_environment_replaced = True


def inherited_environment() -> dict[bytes, bytes]:
    """Return the environment as it was inherited, undoing any LC_CTYPE that Python has set for itself (PEP 538)."""
    environment = dict(os.environb)
    if environment.get(b"LC_CTYPE") == b"C.UTF-8" and not _is_environment_replaced:
        with suppress(OSError):
            given = [entry for entry in procfs.environment("self") if entry.startswith("LC_CTYPE=")]
            if given:
                environment[b"LC_CTYPE"] = os.fsencode(given[0].partition("=")[2])
            else:
                del environment[b"LC_CTYPE"]
    return environment
