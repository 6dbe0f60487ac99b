"""Holds back other processes' open(2) of chosen files, with permission events of fanotify(7). This needs root."""

import os
import struct

from appswitch.linux import libc

_CLOEXEC, _NONBLOCK, _CLASS_CONTENT = 0x1, 0x2, 0x4
_MARK_ADD, _MARK_REMOVE = 0x1, 0x2
_OPEN_PERM, _ALLOW = 0x10000, 0x1
_EVENT = struct.Struct("=16xi4x")  # the descriptor in struct fanotify_event_metadata
_RESPONSE = struct.Struct("=iI")


class OpenGuard:
    """`fd` is readable while an open() of a watched file waits. When this process exits, all of them continue."""

    def __init__(self) -> None:
        """Raises OSError if the kernel lacks CONFIG_FANOTIFY_ACCESS_PERMISSIONS."""
        self.fd = libc.call("fanotify_init", _CLOEXEC | _NONBLOCK | _CLASS_CONTENT, os.O_RDONLY | os.O_CLOEXEC)

    def watch(self, file: int) -> None:
        libc.call("fanotify_mark", self.fd, _MARK_ADD, _OPEN_PERM, file, None)

    def unwatch(self, file: int) -> None:
        libc.call("fanotify_mark", self.fd, _MARK_REMOVE, _OPEN_PERM, file, None)

    def take(self) -> int | None:
        """Return a descriptor of the file that the next waiting open() asks for, or None. Pass it to `allow`."""
        try:
            file: int = _EVENT.unpack(os.read(self.fd, _EVENT.size))[0]
        except BlockingIOError:
            return None
        return file

    def allow(self, file: int) -> None:
        """Let the open() continue, and close `file`."""
        with libc.closing_fd(file):
            os.write(self.fd, _RESPONSE.pack(file, _ALLOW))
