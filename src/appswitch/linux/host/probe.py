"""Tries each kernel feature of `features.py` to find those that this system lacks, for `up` and `status`."""

import errno
import json
import os
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from appswitch.linux import features, libc
from appswitch.linux.bpf import tcx
from appswitch.linux.bpf.classic import ALLOW, FilterAssembler
from appswitch.linux.features import FEATURES, left_out
from appswitch.linux.host import privileges
from appswitch.linux.isolation import landlock, namespace, namespace_calls
from appswitch.linux.network import device
from appswitch.linux.process import access, child, pidfd, user
from appswitch.linux.sockets.sockopt import SO_PASSRIGHTS
from appswitch.linux.syscalls import seccomp

_NOBODY = user.UserAccount(uid=65534, gid=65534, groups=[])
_YAMA_NO_ATTACH = "3"
#: A feature that cannot be probed, for example under another seccomp supervisor, is assumed to be present.
_UNKNOWN = True


def missing() -> dict[str, str]:
    """Return each missing feature with a clause that describes the consequence.

    The probes run in a child process, because some change it irreversibly. Raises OSError if it cannot be forked.
    """
    return start()()


def start() -> Callable[[], dict[str, str]]:
    """Start the probes of `missing`, and return a function that waits for their result. Raises OSError."""
    result = _start_in_child(_probe_all)

    def wait() -> dict[str, str]:
        report = result()
        return {features.ACCESS: features.PROBE_KILLED} if report is None else dict(report)

    return wait


def _start_in_child(probe: Callable[[], object]) -> Callable[[], Any]:
    """Start `probe` in a child process. The returned function gives its result, by JSON, or None if there is none."""
    wait = child.start("a probe of the kernel", lambda: child.ChildResult(json.dumps(probe()).encode()))

    def result() -> Any:
        try:
            return json.loads(wait().data)
        except child.ChildFailed as failure:
            failure.print()
            return None

    return result


def refused_namespace_calls() -> list[str]:
    """Return the calls of `namespace_calls` that this system refuses. It is empty if no namespace can be created.

    Each call is tried in a child process of its own, because a seccomp profile may kill the caller.
    """
    return [name for name in namespace_calls.ALL if not _start_in_child(partial(_probe_namespace_call, name))()]


def _probe_namespace_call(name: str) -> bool:
    try:
        namespace.enter(user=os.geteuid() != 0)
        if name in namespace_calls.FOR_HOSTNAME:
            namespace.set_hostname("probe")  # only in a UTS namespace of its own does it have the capability
    except OSError as error:
        return libc.failed_call(error) != name
    return namespace_calls.is_allowed(name)


def _probe_all() -> dict[str, str]:
    own_privileges, refused_calls = privileges.current(), access.refused()  # first: later probes change this process
    has_notify, has_addfd_send, has_sync_wake_up = _probe_seccomp()
    present: dict[str, bool] = {
        features.NOTIFY: has_notify,
        features.ADDFD_SEND: has_addfd_send,
        features.PTRACE: namespace.sysctl("kernel.yama.ptrace_scope") != _YAMA_NO_ATTACH,
        features.LANDLOCK: landlock.abi() >= landlock.NETWORK_ABI,
        features.PASS_RIGHTS: _works(_probe_pass_rights),
        features.SYNC_WAKE_UP: has_sync_wake_up,
        features.PIDFD_THREAD: pidfd.supports_thread_pidfds(),
        features.TUN: _works(lambda: os.close(device.open_tun_control())),
        features.UDP_OFFLOAD: _works(tcx.check_support),
    }
    consequences = {name: FEATURES[name].without for name in FEATURES if left_out(name) or not present.get(name, True)}
    if refused_calls:
        consequences[features.ACCESS] = privileges.with_remedy(features.refusal(refused_calls), own_privileges)
    if refusal := _probe_user_namespaces(own_privileges):
        consequences[features.USER_NAMESPACES] = refusal
    return consequences


def _works(probe: Callable[[], object]) -> bool:
    try:
        probe()
    except OSError:
        return False
    return True


def _probe_seccomp() -> tuple[bool, bool, bool]:
    """Return whether seccomp supports user notification, ADDFD with SEND, and SYNC_WAKE_UP."""
    asm = FilterAssembler()
    asm.ret(ALLOW)
    try:
        listener = seccomp.install(asm.assemble())
    except seccomp.AlreadyFiltered:
        return _UNKNOWN, _UNKNOWN, _UNKNOWN
    except OSError:
        return False, _UNKNOWN, _UNKNOWN
    try:
        seccomp.hand_over(listener, call_id=0, source=listener, cloexec=True)
        send = True
    except OSError as error:
        send = error.errno == errno.ENOENT  # no such call ID; EINVAL would mean no such flag
    return True, send, seccomp.prefer_sync_wake_up(listener)


def _probe_pass_rights() -> None:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setsockopt(socket.SOL_SOCKET, SO_PASSRIGHTS, 0)


def _probe_user_namespaces(own_privileges: privileges.Privileges) -> str:
    """Return why an ordinary user cannot create user namespaces, or "" if that works. Root probes as `nobody`."""
    try:
        if os.geteuid() == 0:
            user.become(_NOBODY)
    except OSError:
        return ""  # this cannot be probed
    try:
        namespace.enter(user=True)
    except namespace.NamespaceError as error:
        denied = error.errno in (errno.EPERM, errno.EACCES) and not own_privileges.root
        return privileges.with_remedy(str(error), own_privileges) if denied else str(error)
    return ""
