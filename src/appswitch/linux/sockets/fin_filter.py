"""Makes the connections of a TCP listener ignore their clients' FIN, until the filter is detached.

The kernel forgets the user of a closed socket when its FIN is acknowledged. So a server that checks its clients' users
drops the FIN with a socket filter, which the accepted sockets inherit. The client's kernel repeats it.

Recent kernels let only root attach a filter to TCP, but anybody may detach one.
"""

import ctypes
import struct
from contextlib import suppress
from socket import SOL_SOCKET

from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.sockopt import SO_ATTACH_FILTER
from appswitch.linux.sockets.view import view

_SO_DETACH_FILTER, _SO_MEMINFO = 27, 55
#: The position of SK_MEMINFO_DROPS in the value of SO_MEMINFO.
_DROPS = slice(32, 36)
_LOAD_BYTE, _JUMP_IF_ANY_BIT, _RETURN = 0x30, 0x45, 0x06  # linux/bpf_common.h
_FLAGS_OFFSET, _FIN = 13, 0x01  # in the TCP header, at which the filter's packet starts
_DROP, _KEEP = 0, 0xFFFFFFFF
_FILTER = (
    (_LOAD_BYTE, 0, 0, _FLAGS_OFFSET),
    (_JUMP_IF_ANY_BIT, 0, 1, _FIN),
    (_RETURN, 0, 0, _DROP),
    (_RETURN, 0, 0, _KEEP),
)


def attach(listener: int) -> None:
    """Drop the FINs of a listener's future connections, if the kernel allows that and then shows their users."""
    if not sock_diag.keeps_uid_after_close():
        return
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in _FILTER))
    with suppress(PermissionError):
        view(listener).setsockopt(SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(_FILTER), ctypes.addressof(code)))


def detach(fd: int) -> bool:
    """Let an accepted socket receive a FIN, and return whether it may have missed one."""
    sock = view(fd)
    try:
        sock.setsockopt(SOL_SOCKET, _SO_DETACH_FILTER, 0)
    except FileNotFoundError:  # it has no filter
        return False
    return any(sock.getsockopt(SOL_SOCKET, _SO_MEMINFO, _DROPS.stop)[_DROPS])
