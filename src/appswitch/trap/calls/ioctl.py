"""Handles the ioctl(2) requests about interfaces (netdevice(7)), so that a program never sees the host's.

The worker makes each request in the program's own or nested namespace. The kernel cannot simply continue the call,
because the descriptor could be swapped for one of the host's meanwhile.
"""

import ctypes
import errno
import fcntl
import struct

from appswitch.linux.process import capabilities
from appswitch.linux.sockets.sockopt import SIOCGIFFLAGS, SIOCGIFINDEX
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.inspection.namespaces import is_nested
from appswitch.trap.program import Failure, TrappedProgram, cookie_of
from appswitch.trap.worker import Worker

SIOCGIFNAME = 0x8910
SIOCGIFCONF = 0x8912
SIOCGIFADDR = 0x8915
SIOCGIFDSTADDR = 0x8917
SIOCGIFBRDADDR = 0x8919
SIOCGIFNETMASK = 0x891B
SIOCGIFMETRIC = 0x891D
SIOCGIFMTU = 0x8921
SIOCGIFHWADDR = 0x8927
SIOCGIFTXQLEN = 0x8942
SIOCGIFMAP = 0x8970
SIOCOUTQNSD = 0x894B
#: The requests that only fill in a struct ifreq.
_QUERIES = {
    SIOCGIFNAME,
    SIOCGIFFLAGS,
    SIOCGIFADDR,
    SIOCGIFDSTADDR,
    SIOCGIFBRDADDR,
    SIOCGIFNETMASK,
    SIOCGIFMETRIC,
    SIOCGIFMTU,
    SIOCGIFHWADDR,
    SIOCGIFINDEX,
    SIOCGIFTXQLEN,
    SIOCGIFMAP,
}
#: SIOCSIFFLAGS, ADDR, DSTADDR, BRDADDR, NETMASK, METRIC, MTU, NAME, HWADDR, TXQLEN: they take a plain struct ifreq.
_SETTINGS = {0x8914, 0x8916, 0x8918, 0x891A, 0x891C, 0x891E, 0x8922, 0x8923, 0x8924, 0x8943}
#: The errors that the kernel gives an unprivileged process. Requests that are not listed get ENOTTY.
_ERRORS = {
    # Routes, multicast, timestamps, ARP, bonds and bridges need a privilege. SIOCGSKNS would leak the host's namespace.
    **dict.fromkeys((0x890B, 0x890C, 0x8930, 0x8931, 0x8932, 0x8937, 0x8947, 0x8948, 0x8949), errno.EPERM),
    **dict.fromkeys((capabilities.SIOCGSKNS, 0x8953, 0x8955, 0x8971, 0x8990, 0x8991, 0x8992, 0x8995), errno.EPERM),
    **dict.fromkeys((0x89A0, 0x89A1, 0x89A2, 0x89A3, 0x89B0), errno.EPERM),
    # Driver requests that our devices do not support, including SIOCETHTOOL.
    **dict.fromkeys((0x8940, 0x8941, 0x8946, 0x894A, 0x8993, 0x8994, 0x89B1), errno.EOPNOTSUPP),
    **dict.fromkeys(range(0x89F0, 0x8A00), errno.EOPNOTSUPP),
    **dict.fromkeys((0x890D, 0x8929, 0x8934, 0x8935), errno.EINVAL),
    0x8954: errno.ENXIO,  # SIOCGARP: there are no neighbours
}
_IFREQ_SIZE = 40
_IFCONF = struct.Struct("=i4xQ")
_MAX_IFCONF_SIZE = 4096


def ioctl(worker: Worker, program: TrappedProgram, call: Call) -> None:
    with program.socket_of(call) as sock:
        try:
            cookie_of(sock)  # fails unless it is a socket
        except OSError as error:
            raise Failure(errno.ENOTTY if error.errno == errno.ENOTSOCK else errno.EBADF) from None
        nested = is_nested(sock)
        fd = sock.fileno() if nested else next(iter(program.acceptors.values())).fileno()
        _answer(program, call, fd, nested)


def _answer(program: TrappedProgram, call: Call, fd: int, nested: bool) -> None:
    """Answer a request by making it on `fd`, a socket in the namespace that the program should see."""
    request = call.a1 & 0xFFFFFFFF
    if request == SIOCOUTQNSD and not nested:  # it asks for the socket's unsent bytes, and not about an interface
        program.proceed(call)
        return
    if request == SIOCOUTQNSD:
        unsent = bytearray(4)
        _request(fd, request, unsent)
        program.write(call, call.a2, bytes(unsent))
    elif request == SIOCGIFCONF:
        _list_interfaces(program, call, fd)
    elif request in _QUERIES:
        buffer = bytearray(program.read(call, call.a2, _IFREQ_SIZE))
        _request(fd, request, buffer)
        program.write(call, call.a2, bytes(buffer))
    elif request in _SETTINGS and nested and capabilities.has(call.tid, capabilities.NET_ADMIN, fd):
        _request(fd, request, bytearray(program.read(call, call.a2, _IFREQ_SIZE)))
    else:
        raise Failure(errno.EPERM if request in _SETTINGS else _ERRORS.get(request, errno.ENOTTY))
    program.reply(call)


def _list_interfaces(program: TrappedProgram, call: Call, fd: int) -> None:
    """Write the result of SIOCGIFCONF. Without a buffer it is only the required size, and any length is accepted."""
    length, pointer = _IFCONF.unpack(program.read(call, call.a2, _IFCONF.size))
    length = max(0, min(length, _MAX_IFCONF_SIZE))
    buffer = ctypes.create_string_buffer(_MAX_IFCONF_SIZE)
    request = bytearray(_IFCONF.pack(length, ctypes.addressof(buffer) if pointer else 0))
    _request(fd, SIOCGIFCONF, request)
    filled, _ = _IFCONF.unpack(request)
    if pointer:
        program.write(call, pointer, buffer.raw[:filled])
    program.write(call, call.a2, _IFCONF.pack(filled, pointer))


def _request(fd: int, request: int, buffer: bytearray) -> None:
    try:
        fcntl.ioctl(fd, request, buffer)
    except OSError as error:
        raise Failure(error.errno or errno.EINVAL) from None
