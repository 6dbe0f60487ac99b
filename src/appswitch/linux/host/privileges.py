"""Finds every privilege that a container withholds from AppSwitch, so that one error message can give the whole fix."""

import os
from typing import NamedTuple

from appswitch.linux.isolation import namespace
from appswitch.linux.process.procfs import read_text

#: The capabilities that root needs, with their numbers. NET_RAW is for the veth pair that replaces a TUN device.
_CAPABILITIES = {"SYS_ADMIN": 21, "NET_ADMIN": 12, "SYS_PTRACE": 19, "NET_RAW": 13, "NET_BIND_SERVICE": 10}
_CONTAINER_MARKERS = ("/.dockerenv", "/run/.containerenv")
#: The engines' default AppArmor profiles, which deny mount(2).
_ENGINE_PROFILES = ("docker-default", "containers-default", "cri-containerd")
_AS_ROOT = "--user 0 --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE"


class Privileges(NamedTuple):
    """A process's privileges and the restrictions around it. `capabilities` is the effective set, as a bit mask."""

    root: bool
    capabilities: int
    container: bool = False
    seccomp: bool = False
    apparmor_profile: str = ""
    has_tun: bool = False
    userns_restricted: bool = False


def current() -> Privileges:
    status = dict(line.split(":", 1) for line in read_text("/proc/self/status").splitlines() if ":" in line)
    return Privileges(
        root=os.geteuid() == 0,
        capabilities=int(status.get("CapEff", "-1"), 16),
        container=any(map(os.path.exists, _CONTAINER_MARKERS)),
        seccomp=status.get("Seccomp", "").strip() == "2",
        apparmor_profile=read_text("/proc/self/attr/current"),
        has_tun=os.path.exists("/dev/net/tun"),
        userns_restricted=namespace.sysctl(namespace.APPARMOR_RESTRICTION) == "1",
    )


def remedy(privileges: Privileges) -> str:
    """Return advice that covers everything that is missing, as one clause, or "" if nothing is known to be missing."""
    is_confined = privileges.apparmor_profile.startswith(_ENGINE_PROFILES)
    apparmor = ["--security-opt apparmor=unconfined"] if is_confined else []
    options = []
    if privileges.root:
        missing = [
            name
            for name, bit in _CAPABILITIES.items()
            if not privileges.capabilities >> bit & 1 and not (name == "NET_RAW" and privileges.has_tun)
        ]
        options = [*(f"--cap-add {name}" for name in missing), *apparmor]
        if missing and not privileges.container:
            names = ", ".join(f"CAP_{name}" for name in missing)
            # A container's seccomp profile would refuse the user's namespace too.
            alternative = "" if privileges.seccomp else ", or run appswitch as an ordinary user"
            return f"give root {names} (in Docker, `{' '.join(options)}`){alternative}"
    elif privileges.container and privileges.userns_restricted:  # a container cannot load our AppArmor profile
        options = [_AS_ROOT, "--security-opt apparmor=unconfined"]
    elif privileges.container:
        options = [*(["--security-opt seccomp=unconfined"] if privileges.seccomp else []), *apparmor]
    return f"start this container with `{' '.join(options)}`, or run appswitch outside it" if options else ""


def with_remedy(error: str, privileges: Privileges) -> str:
    """Replace the advice after the last colon of a permission error with the whole remedy, if there is one."""
    fix = remedy(privileges)
    return f"{error.rpartition(': ')[0] or error}: {fix}" if fix else error
