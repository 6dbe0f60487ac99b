"""Reads what identifies the code that a process runs. It opens no file of the process, only its memory."""

import os
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.process import procfs, procmem

_PAGE_SIZE = 4096


class ProcessImage(NamedTuple):
    """The path of a process's executable, its /proc/PID/maps, and the executable's first page."""

    executable: str
    memory_map: str
    first_page: bytes


def executable_of(pid: int) -> str:
    """Return the path of a process's executable, or "" if it has exited."""
    try:
        return os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED)
    except OSError:
        return ""


def read(pid: int) -> ProcessImage:
    """Return a process's image, whose parts are empty if it has exited."""
    executable = executable_of(pid)
    memory_map = procfs.mapped_files(pid)
    first_page = b""
    if executable and (mapping := next((line for line in memory_map.split("\n") if executable in line), "")):
        with suppress(OSError):
            first_page = procmem.read(pid, int(mapping.partition("-")[0], 16), _PAGE_SIZE)
    return ProcessImage(executable, memory_map, first_page)
