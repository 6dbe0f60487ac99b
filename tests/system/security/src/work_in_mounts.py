"""`work_in_mounts.py PID UID DUMMY` logs what root's work in the mount namespace of a user's process is able to do."""

import logging
import os
import sys
from types import SimpleNamespace

from appswitch.linux import libc
from appswitch.switch.supervisor.programs import mount_namespaces

PR_GET_DUMPABLE = 3
pid, uid, dummy = sys.argv[1:]


def can(action):
    try:
        action()
    except (OSError, ImportError):
        return False
    return True


def work(_):
    logging.error("from the child")
    os.close(os.open(os.path.normpath(f"{dummy}/../../work/created"), os.O_CREAT))
    yield f"reads={can(lambda: open(dummy).close())}"
    yield f"imports={can(lambda: __import__('colorsys'))}"
    yield f"has_log={can(lambda: os.fstat(2))}"
    yield f"traceable={libc.call('prctl', PR_GET_DUMPABLE, 0, 0, 0, 0)}"
    raise RuntimeError("two\nlines")


os.setgroups([0])
identity = SimpleNamespace(uid=int(uid), label="program")
entry = SimpleNamespace(attached=False, pid=int(pid), identity=identity, is_made_by_root=False)
mount_namespaces.run_in_each([entry], work, "failed")
