"""Stops other processes from calling connect() on the TCP sockets that the switch has created.

A program that wins a race can make the kernel run its connect() on such a socket, which belongs to the host's or an
engine's network. Landlock prevents that, but also hides the processes of one container from each other. A cgroup hook
follows the socket instead of its holder, so a hook on the switch's own control group does the same and nothing else.
It also stands in for Landlock on a kernel that lacks that (`switch/enforcement.py`).
"""

import errno
import functools
import os
import socket

from appswitch.linux import features, libc
from appswitch.linux.bpf import attached, loader
from appswitch.linux.bpf.assembler import R0, R1, R2, Assembler
from appswitch.linux.isolation import control_groups

_NAME = "appswitch_guard"
_CGROUP_SOCK_ADDR = 18
#: The attach types for connect() on IPv4 and IPv6 sockets.
_CONNECT_HOOKS = (10, 11)
_GET_CURRENT_CGROUP_ID = 80
_TYPE_OFFSET = 32  # in struct bpf_sock_addr
_REFUSE, _ALLOW = 0, 1


@functools.cache
def install(run_dir: str) -> str:
    """Attach the hooks to the group of the switch of `run_dir`, and return its path in /proc/PID/cgroup.

    They stay for as long as the group or any of its sockets exists. Raises OSError if they cannot be attached.
    """
    if features.left_out(features.SOCKET_GUARD):
        raise OSError(errno.ENOTSUP, f"{features.ENVIRONMENT} names {features.SOCKET_GUARD}")
    if (group := control_groups.own()) is None or not group.is_exclusive(run_dir):
        raise OSError(errno.ENOENT, "the switch has no cgroup v2 of its own")
    with libc.closing_fd(os.open(group.mount + group.path, os.O_RDONLY | os.O_DIRECTORY)) as directory:
        code = _program(os.fstat(directory).st_ino)
        for hook in _CONNECT_HOOKS:
            if not _is_attached(directory, hook):
                with libc.closing_fd(loader.load(_NAME, code, _CGROUP_SOCK_ADDR, hook)) as program:
                    loader.attach(program, directory, hook, loader.ALLOW_MULTI)
    return control_groups.path_of(os.getpid())


def _is_attached(directory: int, hook: int) -> bool:
    for id_ in attached.ids(directory, hook):
        with libc.closing_fd(attached.open_program(id_)) as program:
            if attached.name(program) == _NAME:
                return True
    return False


def _program(group_id: int) -> bytes:
    """Return a hook that allows a stream socket's connect() only to the processes of this group.

    Datagram sockets are exempt, because the switch creates those of the kernel generator's programs.
    """
    asm = Assembler()
    asm.load(R2, R1, _TYPE_OFFSET, 4)
    asm.jump("allow", "!=", R2, socket.SOCK_STREAM)
    asm.call(_GET_CURRENT_CGROUP_ID)
    asm.constant(R1, group_id)
    asm.jump("allow", "==", R0, R1)
    asm.mov(R0, _REFUSE)
    asm.exit()
    asm.label("allow")
    asm.mov(R0, _ALLOW)
    asm.exit()
    return asm.assemble()
