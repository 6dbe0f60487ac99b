"""Chooses which of this process's capabilities survive execve(2). See capabilities(7)."""

from __future__ import annotations

import ctypes
import struct

from appswitch.linux import libc

_CAPABILITY_VERSION_3 = 0x20080522
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_RAISE = 2


def set_inheritable(mask: int) -> None:
    """Replace the first 32 inheritable capabilities. One that is removed also leaves the ambient set."""
    header = ctypes.create_string_buffer(struct.pack("=Ii", _CAPABILITY_VERSION_3, 0))
    sets = ctypes.create_string_buffer(24)  # effective, permitted, inheritable: the low words, then the high ones
    libc.call("capget", header, sets)
    struct.pack_into("=I", sets, 8, mask)
    libc.call("capset", header, sets)


def keep_only(capability: int) -> None:
    """Keep one capability across execve(2), by making it ambient."""
    set_inheritable(1 << capability)
    libc.call("prctl", _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, capability, 0, 0)
