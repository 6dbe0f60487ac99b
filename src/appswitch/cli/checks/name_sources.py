"""Finds the sources in nsswitch.conf(5) that do not work for programs as they do natively, for `appswitch doctor`."""

import ctypes
import os
from collections.abc import Callable, Iterator

from appswitch.cli.checks import NOTE, PROBLEM, Finding
from appswitch.launch import accounts, nsswitch

#: The sources of hosts that need no daemon, or whose daemon the switch replaces.
_SERVED_HOST_SOURCES = frozenset({"files", "dns", "resolve", "myhostname"})
#: The sources of users and groups that need no daemon. The users of `systemd` are mostly its own services'.
_SERVED_ACCOUNT_SOURCES = frozenset({"files", "compat", "altfiles", "usrfiles", "systemd"})
#: These ask the daemons of this host's containers and virtual machines, and send no query.
_LOCAL_HOST_SOURCES = frozenset({"mymachines", "libvirt", "libvirt_guest", "docker", "gw_name"})
_HOSTS_FIX = "put the names that programs need into DNS or /etc/hosts"


def findings() -> Iterator[Finding]:
    return judge(nsswitch.read(), nsswitch.path(), _has_module, has_nscd=os.path.exists(accounts.NSCD_SOCKET))


def judge(text: bytes, path: str, has_module: Callable[[str], bool], *, has_nscd: bool) -> Iterator[Finding]:
    """Yield the findings for the text of a file. A source that has no module and no nscd does nothing natively."""
    hosts = nsswitch.sources(nsswitch.for_programs(text), "hosts")
    if hosts is not None and "dns" not in hosts:
        yield Finding(PROBLEM, "programs do not use DNS, so names do not resolve", f"add dns to hosts in {path}")
    for source in dict.fromkeys(hosts or ()):
        if source in _SERVED_HOST_SOURCES:
            continue
        if has_module(source):
            yield Finding(NOTE, f"{source} in {path} {_limit_of(source)}", _HOSTS_FIX)
        elif has_nscd:
            yield Finding(NOTE, f"programs find no hosts by {source} in {path}, because it needs nscd", _HOSTS_FIX)
    listed = [source for database in ("passwd", "group") for source in nsswitch.sources(text, database) or ()]
    for source in dict.fromkeys(listed):
        if source not in _SERVED_ACCOUNT_SOURCES and (has_nscd or has_module(source)):
            who = "a sandbox knows" if has_module(source) else "programs know"
            problem = f"of the accounts from {source} in {path}, {who} only the caller's user and groups"
            yield Finding(NOTE, problem, "refer to other users and groups by number")


def _limit_of(source: str) -> str:
    if source.startswith("mdns"):
        return "finds no .local names for programs with an allow list or a sandbox"
    if source in _LOCAL_HOST_SOURCES:
        return "finds no hosts in a sandbox, and allow lists do not know its names"
    return "finds no hosts in a sandbox, and elsewhere allow lists neither know nor filter its names"


def _has_module(source: str) -> bool:
    """Return whether the C library can load a source itself. On NixOS, only nscd can."""
    if not source.isidentifier():
        return False
    try:
        ctypes.CDLL(f"libnss_{source}.so.2")
    except OSError:
        return False
    return True
