"""Reads and writes another process's memory with process_vm_readv(2) and process_vm_writev(2).

These calls respect page protection. All buffers are allocated once, because this runs for most trapped calls.
"""

import ctypes
import errno
import fcntl
import os
import struct

from appswitch.linux.syscalls import seccomp

_BUFFER_SIZE = 4096


class _Iovec(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


_buffer = ctypes.create_string_buffer(_BUFFER_SIZE)
_local = _Iovec(ctypes.addressof(_buffer), 0)
_local_p = ctypes.byref(_local)
_remotes = (_Iovec * 2)()
_remotes_p = ctypes.byref(_remotes)
_first_remote, _second_remote = _remotes
# For reads: the local and the remote struct iovec, adjacent so that one call fills both.
_IOVEC_PAIR = struct.Struct("@PNPN")
_read_iovecs = ctypes.create_string_buffer(_IOVEC_PAIR.size)
_read_local_address, _buffer_address = ctypes.addressof(_read_iovecs), ctypes.addressof(_buffer)
_read_remote_address = _read_local_address + ctypes.sizeof(_Iovec)
_pack_iovecs = _IOVEC_PAIR.pack_into
_CALL_ID = struct.Struct("Q")
_call_id_buffer = bytearray(_CALL_ID.size)
_view = memoryview(_buffer).cast("B")
# errno is not saved, because every failure is reported as EFAULT.
_readv = ctypes.CDLL(None).process_vm_readv
_writev = ctypes.CDLL(None).process_vm_writev
for _function in (_readv, _writev):
    # pid, local vectors and their count, remote vectors and their count, flags
    _function.argtypes = (ctypes.c_int, *(ctypes.c_void_p, ctypes.c_ulong) * 2, ctypes.c_ulong)
    _function.restype = ctypes.c_ssize_t


def read(tid: int, address: int, length: int) -> bytes:
    """Read exactly `length` bytes, at most 4096. Raises OSError (EFAULT) unless all of them are readable."""
    if length == 0:
        return b""
    if length > _BUFFER_SIZE:
        raise ValueError(length)
    _pack_iovecs(_read_iovecs, 0, _buffer_address, length, address, length)
    if _readv(tid, _read_local_address, 1, _read_remote_address, 1, 0) != length:
        raise OSError(errno.EFAULT, os.strerror(errno.EFAULT))
    return bytes(_view[:length])


def write(
    tid: int, listener: int, call_id: int, address: int, data: bytes, address2: int = 0, data2: bytes = b""
) -> None:
    """Write `data` at `address` and `data2` at `address2`, at most 4096 bytes in all, if the trapped call still waits.

    Raises OSError with EFAULT for bad memory, or with ENOENT if the call is gone, because its thread may then have
    reused the memory. The check and the write cannot be atomic (seccomp_unotify(2)), so nothing is done between them.
    """
    length = _prepare_write(address, data, address2, data2)
    writev, local, remotes = _writev, _local_p, _remotes_p
    call = _call_id_buffer
    _CALL_ID.pack_into(call, 0, call_id)
    fcntl.ioctl(listener, seccomp.ID_VALID, call)
    if writev(tid, local, 1, remotes, 2, 0) != length:
        raise OSError(errno.EFAULT, os.strerror(errno.EFAULT))


def write_unchecked(tid: int, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
    """Like `write`, for a thread that the caller knows to be waiting."""
    length = _prepare_write(address, data, address2, data2)
    if _writev(tid, _local_p, 1, _remotes_p, 2, 0) != length:
        raise OSError(errno.EFAULT, os.strerror(errno.EFAULT))


def _prepare_write(address: int, data: bytes, address2: int, data2: bytes) -> int:
    """Fill the vectors for a write, and return its length."""
    first_length, length = len(data), len(data) + len(data2)
    _view[:first_length] = data
    _view[first_length:length] = data2
    _local.length = length
    _first_remote.base, _first_remote.length = address, first_length
    _second_remote.base, _second_remote.length = address2, length - first_length
    return length
