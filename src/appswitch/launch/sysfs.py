"""Shows a program its own interfaces in /sys/class/net. native/launcher/namespaces.c does the same in C.

A sysfs lists the devices of the network namespace that mounted it, so the inherited one has the host's.
"""

import os
from contextlib import suppress

from appswitch.linux.isolation import mounts, namespace

_DIRECTORIES = ("class/net", "devices/virtual/net")


def install(private_dir: str) -> None:
    """Mount the interfaces of the current network namespace over the host's, where the system allows it.

    The new sysfs stays in `private_dir`, because a sandbox's user namespace may mount one only if an uncovered one
    exists. It would bypass a read-only /sys, so that is left as it is.
    """
    with suppress(OSError):
        if os.path.isdir("/sys/class/net") and not os.statvfs("/sys").f_flag & os.ST_RDONLY:
            cover_interfaces(f"{private_dir}/sys")


def cover_interfaces(mount_point: str) -> None:
    """Create `mount_point`, mount a new sysfs there, and cover the host's interfaces with its own. Raises OSError."""
    os.mkdir(mount_point)
    namespace.mount_sysfs(mount_point)
    for directory in _DIRECTORIES:
        with suppress(FileNotFoundError):
            mounts.mount_over(f"/sys/{directory}", f"{mount_point}/{directory}")
