"""Reads what identifies the code that a process runs. It opens no file of the process, only its memory."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.process import procfs, procmem

_READ_SIZE = 4096


class ProcessImage(NamedTuple):
    """The path of a process's executable, its /proc/PID/maps, and the executable's first bytes."""

    executable: str
    memory_map: str
    start: bytes


def executable_of(pid: int) -> str:
    """Return the path of a process's executable, or "" if it has exited."""
    try:
        return os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED)
    except OSError:
        return ""


def read(pid: int, size: int = _READ_SIZE) -> ProcessImage:
    """Return a process's image, with up to `size` bytes of its executable's first mapping."""
    executable = executable_of(pid)
    memory_map = procfs.mapped_files(pid)
    data = bytearray()
    if executable and (mapping := next((line for line in memory_map.split("\n") if executable in line), "")):
        start, end = (int(address, 16) for address in mapping.partition(" ")[0].split("-"))
        with suppress(OSError):  # it has exited
            for address in range(start, min(end, start + size), _READ_SIZE):
                data += procmem.read(pid, address, _READ_SIZE)
    return ProcessImage(executable, memory_map, bytes(data))
