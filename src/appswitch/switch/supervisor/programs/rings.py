"""Refuses `--io-uring` for a new program if this machine cannot give it rings, or if it has an unrestricted one."""

import errno
import os

from appswitch.linux.isolation import control_groups
from appswitch.linux.process import closing, procfs
from appswitch.linux.syscalls import io_uring
from appswitch.model.identity import Refusal


def check(pid: int) -> None:
    """Raise Refusal unless the process, which has yet to execute its command, can have `--io-uring`."""
    if (code := io_uring.unavailable_error()) == errno.ENOSYS:
        raise Refusal(
            "--io-uring cannot work, because the kernel has no io_uring, or a container around the switch hides it: "
            "leave the option out"
        )
    if code:
        raise Refusal(
            f"--io-uring cannot work, because the switch may not create rings ({os.strerror(code)}): see the sysctl "
            "kernel.io_uring_disabled and the seccomp profile of a container around it, or leave the option out"
        )
    try:
        inherited = procfs.all_descriptors_of_kind(pid, closing.RING_LINK)
        group = control_groups.other_memory_group(pid)
    except OSError as error:
        raise Refusal(
            f"--io-uring cannot be used, because the switch cannot examine this process ({error.strerror}): start it "
            "in the switch's PID namespace and with its control groups visible, or leave the option out"
        ) from None
    if inherited:
        raise Refusal(
            f"--io-uring cannot be used with the inherited ring at descriptor {inherited[0]}, because the switch "
            "cannot restrict that ring: close it first"
        )
    if group and os.geteuid() == 0 and not os.access(f"{group}/cgroup.procs", os.W_OK):
        raise Refusal(
            "--io-uring cannot be used, because the switch cannot charge a ring's memory to this program: make the "
            "cgroup file system writable for it (in a systemd unit, ProtectControlGroups=no), or leave the option out"
        )
