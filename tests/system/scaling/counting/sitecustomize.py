"""Makes each forked process of a switch count the lines of Python that it runs, in a file named after its pid."""

import mmap
import os
import sys

_maps = []  # never closed, because a forked child has reused the numbers of its parent's descriptors


def _start():
    with open(f"{os.environ['LINE_COUNTS']}/{os.getpid()}", "w+b") as file:
        file.truncate(8)
        _maps.append(mmap.mmap(file.fileno(), 8))
    lines = memoryview(_maps[-1]).cast("Q")

    def count(frame, event, argument):
        lines[0] += 1
        return count

    # This check runs in whichever connect() comes 50 ms after the previous check.
    if memory := sys.modules.get("appswitch.trap.memory"):
        memory._CHECK_INTERVAL = float("inf")
    # Each process that anybody starts on this machine is examined once. The measured programs start none.
    if processes := sys.modules.get("appswitch.linux.process.namespace_processes"):
        processes._progress = lambda: (1, 1)
    sys.settrace(count)


if "LINE_COUNTS" in os.environ:
    os.register_at_fork(after_in_child=_start)
