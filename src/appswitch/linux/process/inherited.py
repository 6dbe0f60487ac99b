"""Reads what this process has inherited. Unlike `procfs`, it imports almost nothing, for the start of a sandbox."""

import os
import stat


def environment() -> dict[bytes, bytes]:
    """Return the environment as execve(2) has passed it, without the LC_CTYPE that Python may have set."""
    with open("/proc/self/environ", "rb") as file:
        variables = (entry.partition(b"=") for entry in file.read().split(b"\0")[:-1])
        return {name: value for name, _, value in variables}


def close_folders() -> None:
    """Close each descriptor of a folder."""
    for fd in map(int, os.listdir("/proc/self/fd")):
        try:
            is_folder = stat.S_ISDIR(os.fstat(fd).st_mode)
        except OSError:
            continue  # this was the listing's own
        if is_folder:
            os.close(fd)
