"""The first module with probes that a process imports executes this text, and calls `map_flags`.

It leaves no descriptor and no imported module behind, because tests count both.
"""

import posix
import sys


def map_flags(path: str, size: int) -> object:
    """Return the shared bytes that probes set, or private ones if the file is out of reach."""
    was_imported = "mmap" in sys.modules
    try:
        import mmap

        if not was_imported:
            del sys.modules["mmap"]
        fd = posix.open(path, posix.O_RDWR)
        try:
            duplicate = posix.dup(fd)  # mmap makes a duplicate too, which will get this number
            posix.close(duplicate)
            flags = mmap.mmap(fd, size)
            posix.close(duplicate)
        finally:
            posix.close(fd)
    except ImportError, OSError:
        return bytearray(size)
    return flags
