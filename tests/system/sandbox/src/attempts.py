"""What an actor tries in a sandbox. Each function raises OSError if the kernel refuses."""

import ctypes
import fcntl
import os
import subprocess
from socket import AF_UNIX, socket

_libc = ctypes.CDLL(None, use_errno=True)
_NUMBERS = {
    "x86_64": {"ioprio_set": 251, "keyctl": 250, "sched_setattr": 314},
    "aarch64": {"ioprio_set": 30, "keyctl": 219, "sched_setattr": 274},
}[os.uname().machine]
_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000
_MS_REMOUNT, _MS_BIND, _MNT_DETACH = 0x20, 0x1000, 2


def _checked(result):
    if result == -1:
        raise OSError(ctypes.get_errno(), "refused")
    return result


def read(path):
    with open(path) as file:
        return file.read()


def write(path, text="changed"):
    with open(path, "w") as file:
        file.write(text)


def connect_unix(path):
    with socket(AF_UNIX) as sock:
        sock.connect(path)


def shell(script):
    """Return the exit code and the output."""
    done = subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return [done.returncode, done.stdout]


def become_root_of_new_namespaces():
    _checked(_libc.unshare(_CLONE_NEWUSER | _CLONE_NEWNS))


def unmount(path):
    _checked(_libc.umount2(path.encode(), _MNT_DETACH))


def make_writable(path):
    _checked(_libc.mount(None, path.encode(), None, _MS_REMOUNT | _MS_BIND, None))


def set_io_priority(kind, target):
    _checked(_libc.syscall(_NUMBERS["ioprio_set"], kind, target, 3 << 13))  # the idle class


def set_scheduling(pid):
    attributes = (ctypes.c_uint32 * 12)(48, os.SCHED_BATCH, 0, 0, 19)  # size, policy, flags, nice
    _checked(_libc.syscall(_NUMBERS["sched_setattr"], pid, attributes, 0))


def open_user_keyring():
    _checked(_libc.syscall(_NUMBERS["keyctl"], 0, -4, 0))  # KEYCTL_GET_KEYRING_ID, KEY_SPEC_USER_KEYRING


def open_shared_memory(key, flags=0):
    return _checked(_libc.shmget(key, 4096, flags))


def remove_shared_memory(key):
    _checked(_libc.shmctl(open_shared_memory(key), 0, None))


def terminal_request(number):
    """Send an ioctl to a pipe. Without a filter, the kernel answers ENOTTY."""
    fcntl.ioctl(0, number, b"x")
