"""Calls C library functions and system calls that Python's standard library does not expose.

`call` and `syscall` return the C return value. If that is -1, they raise OSError with the call's errno.
"""

import ctypes
import os
lazy from collections.abc import Callable

from appswitch.linux.arch import NUMBERS

libc = ctypes.CDLL(None, use_errno=True)
"""The library's handle, for calls whose argument types must be declared."""

_syscall = libc.syscall
_syscall.restype = ctypes.c_long

_NAMES = {number: name for name, number in NUMBERS.items()}

Argument = int | bytes | None | ctypes.Array[ctypes.c_char]


def call(name: str, *args: Argument) -> int:
    """Call the C function `name`; its result is taken as a C int."""
    result: int = getattr(libc, name)(*_as_longs(args))
    if result == -1:
        raise _error(name)
    return result


def syscall(number: int, *args: Argument) -> int:
    """Make the system call `number` of this machine's table (syscall(2)); its result is a C long."""
    result: int = _syscall(ctypes.c_long(number), *_as_longs(args))
    if result == -1:
        raise _error(_NAMES.get(number) or f"system call {number}")
    return result


def call_named(function: Callable[..., object], *args: int) -> None:
    """Call a function of the module `os`, and put its name into any error, for `failed_call`."""
    try:
        function(*args)
    except OSError as error:
        raise OSError(error.errno, f"{function.__name__}: {error.strerror}") from None


def failed_call(error: OSError) -> str:
    """Return the name of the call in an error that this module has raised, or "" for any other."""
    return (error.strerror or "").rpartition(": ")[0]


def last_error() -> OSError:
    """Return the exception for the errno of a call that was made directly through ctypes."""
    errno = ctypes.get_errno()
    return OSError(errno, os.strerror(errno))


class closing_fd:
    """Closes a raw descriptor at the end of the block, like `contextlib.closing`."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def __enter__(self) -> int:
        return self._fd

    def __exit__(self, *_: object) -> None:
        os.close(self._fd)


def _as_longs(args: tuple[Argument, ...]) -> list[object]:
    # ctypes would pass a Python int as a 32-bit int: flags and addresses need the whole register.
    return [ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in args]


def _error(function_name: str) -> OSError:
    errno = ctypes.get_errno()
    return OSError(errno, f"{function_name}: {os.strerror(errno)}")
