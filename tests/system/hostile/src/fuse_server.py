"""`fuse_server.py UID FOLDER` serves a FUSE connection on standard input (linux/fuse.h). Each name is a file of UID.

The files are kept in FOLDER. Nothing is cached, so every access asks this process.
"""

import ctypes
import errno
import os
import signal
import stat
import struct
import sys

LOOKUP, FORGET, GETATTR, SETATTR, OPEN, READ, WRITE, RELEASE, FLUSH = 1, 2, 3, 4, 14, 15, 16, 18, 25
INIT, INTERRUPT, BATCH_FORGET = 26, 36, 42
HEADER = struct.Struct("=IIQQ16x")
ROOT = 1
PR_SET_PDEATHSIG = 1

uid, folder = int(sys.argv[1]), sys.argv[2]
files: dict[bytes, int] = {}  # a file's descriptor is also its node number


def attributes(node: int) -> bytes:
    mode, size = (stat.S_IFDIR, 0) if node == ROOT else (stat.S_IFREG, os.fstat(node).st_size)
    return struct.pack("=6Q10I", node, size, *[0] * 7, mode | 0o755, 1, uid, uid, 0, 0, 0)


def answer(kind: int, node: int, body: bytes) -> bytes | None:
    if kind == INIT:
        return struct.pack("=4I2HI", 7, 22, 0, 0, 0, 0, 1 << 16)
    if kind == LOOKUP:
        if (name := body.rstrip(b"\0")) not in files:
            files[name] = os.open(os.path.join(folder, name.decode()), os.O_RDWR | os.O_CREAT)
        return struct.pack("=Q32x", files[name]) + attributes(files[name])
    if kind in (GETATTR, SETATTR):
        return bytes(16) + attributes(node)
    if kind == READ:
        offset, size = struct.unpack_from("=8xQI", body)
        return os.pread(node, size, offset)
    if kind == WRITE:
        offset, size = struct.unpack_from("=8xQI", body)
        return struct.pack("=I4x", os.pwrite(node, body[-size:], offset))
    return {OPEN: bytes(16), RELEASE: b"", FLUSH: b""}.get(kind)


ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
while True:
    request = os.read(0, 1 << 18)
    _, kind, unique, node = HEADER.unpack_from(request)
    if kind not in (FORGET, INTERRUPT, BATCH_FORGET):
        reply = answer(kind, node, request[HEADER.size :])
        error, reply = (-errno.ENOSYS, b"") if reply is None else (0, reply)
        os.write(0, struct.pack("=IiQ", 16 + len(reply), error, unique) + reply)
