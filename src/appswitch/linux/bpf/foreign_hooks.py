"""Names other tools' BPF programs (*hooks*) on control groups, for the errors that they cause.

Each message has the form "problem: fix", and no other colon before a space.
"""

import os
from collections.abc import Iterator
from contextlib import suppress

from appswitch.linux import libc
from appswitch.linux.bpf import attached
from appswitch.linux.isolation import control_groups

#: The attach types (linux/bpf.h), under the names that bpftool(8) gives them.
_TYPES = {
    2: "cgroup_inet_sock_create",
    3: "cgroup_sock_ops",
    8: "cgroup_inet4_bind",
    9: "cgroup_inet6_bind",
    10: "cgroup_inet4_connect",
    11: "cgroup_inet6_connect",
    12: "cgroup_inet4_post_bind",
    13: "cgroup_inet6_post_bind",
    21: "cgroup_getsockopt",
    22: "cgroup_setsockopt",
    29: "cgroup_inet4_getpeername",
    30: "cgroup_inet6_getpeername",
    31: "cgroup_inet4_getsockname",
    32: "cgroup_inet6_getsockname",
}
#: The hooks that can refuse to create, configure or bind a socket.
_BIND4, _BIND6 = (8, 12, 2, 22), (9, 13, 2, 22)
_ELSEWHERE = "start appswitch in a control group without that hook"


def explain_attach(group: int, attach_type: int) -> str | None:
    """Return why no hook of this type can be attached to a cgroup (a descriptor), if another tool's is the reason."""
    if (hook := next(_describe(group, attach_type), None)) is None:
        return None
    return f"{hook} allows no other hook below it: have its tool attach it with BPF_F_ALLOW_MULTI, or {_ELSEWHERE}"


def explain_bind(*, ipv6: bool) -> str:
    """Return what may have refused this process's socket(), setsockopt() or bind() with EPERM."""
    hooks, own = [], control_groups.own()
    if own is not None:
        with suppress(OSError), libc.closing_fd(os.open(own.mount + own.path, os.O_RDONLY)) as group:
            hooks = [hook for kind in (_BIND6 if ipv6 else _BIND4) for hook in _describe(group, kind)]
    fix = f"allow the bind (in a systemd unit, remove SocketBindDeny=), or {_ELSEWHERE}"
    if hooks:
        return f"{' or '.join(hooks)} refuses it: {fix}"
    where = own.mount + own.path if own else "of this process"
    return f"a security module or a BPF hook on the control group {where} refuses it (only root can list hooks): {fix}"


def _describe(group: int, attach_type: int) -> Iterator[str]:
    """Describe each hook of this type that applies to a cgroup, innermost first. Yields none if that is not allowed."""
    with suppress(OSError):
        places = _places(group, attach_type)
        for id_ in attached.ids(group, attach_type, inherited=True):
            with libc.closing_fd(attached.open_program(id_)) as program:
                name = attached.name(program) or "without a name"
            place = places.get(id_, "a control group outside this cgroup namespace")
            yield f"another tool's {_TYPES[attach_type]} hook (BPF program {name}, id {id_}) on {place}"


def _places(group: int, attach_type: int) -> dict[int, str]:
    """Return the directory of the innermost visible cgroup to which each hook is attached, by the hook's ID."""
    places: dict[int, str] = {}
    path = f"/proc/self/fd/{group}"
    while os.path.exists(f"{path}/cgroup.controllers"):
        with libc.closing_fd(os.open(path, os.O_RDONLY)) as ancestor:
            directory = os.readlink(f"/proc/self/fd/{ancestor}")
            places = dict.fromkeys(attached.ids(ancestor, attach_type), directory) | places
        path += "/.."
    return places
