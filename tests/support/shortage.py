"""Lets a running process run out of descriptors."""

import subprocess
from contextlib import contextmanager, suppress

from appswitch.linux.process import procfs
from appswitch.linux.process.program_processes import status_numbers


@contextmanager
def without_descriptors(pid, limit=3):
    """Let a process open no descriptor with a number from `limit` on. It keeps those that it has."""
    # Root would need CAP_SYS_RESOURCE for another user's process.
    owner = {"user": status_numbers(pid, b"Uid:")[0], "group": status_numbers(pid, b"Gid:")[0]}

    def set_limit(value):
        subprocess.run(["prlimit", f"--pid={pid}", f"--nofile={value}:"], check=True, **owner)

    before = procfs.open_files_limit(pid)
    set_limit(limit)
    try:
        yield
    finally:
        with suppress(subprocess.CalledProcessError):  # it has exited
            set_limit(before)
