"""For an actor whose switch has lose_answer.c: calls whose first answer does not arrive."""

import ctypes
import errno
import os
import signal
import socket as sockets
import struct

libc = ctypes.CDLL(None, use_errno=True)
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.siginterrupt(signal.SIGUSR1, False)


def raw(name, *arguments):
    """Make a call once, and return its value or the name of its errno."""
    value = getattr(libc, name)(*arguments)
    return errno.errorcode[ctypes.get_errno()] if value < 0 else value


def lose(how, name, *arguments):
    path = os.environ["LOSE_ANSWER"]
    with open(path, "w") as order:
        order.write(f"{os.getpid()} {how}")
    result = raw(name, *arguments)
    assert not os.path.exists(path), "no answer was disturbed"
    return result


def twice(how, name, port, kind=sockets.SOCK_STREAM, host="127.0.0.1"):
    """Return the results of a restarted bind() or connect(), and of a deliberate second one."""
    address = struct.pack("=H2s4s8x", sockets.AF_INET, port.to_bytes(2, "big"), sockets.inet_aton(host))
    with sockets.socket(type=kind) as sock:
        arguments = name, sock.fileno(), address, len(address)
        return [lose(how, *arguments), raw(*arguments)]


def errors_of(how, sock):
    """Return the values of a restarted SO_ERROR, and of a deliberate second one."""
    value = ctypes.c_int()
    option = sockets.SOL_SOCKET, sockets.SO_ERROR
    assert lose(how, "getsockopt", sock.fileno(), *option, ctypes.byref(value), ctypes.byref(ctypes.c_int(4))) == 0
    return [value.value, sock.getsockopt(*option)]


def descriptors():
    return len(os.listdir("/proc/self/fd"))
