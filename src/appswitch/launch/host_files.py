"""Files of the host's that a program sees otherwise: how to reach the resolver, and where the host's own name leads.

The kernel takes a cover away when the host replaces the file beneath it (rename(2)).
"""

from __future__ import annotations

import errno
import os

from appswitch.linux import namespace

RESOLV_CONF, HOSTS = "/etc/resolv.conf", "/etc/hosts"
_OWN_HOSTS = "/hosts"

Beneath = dict[str, tuple[int, int] | None]


def hosts(text: bytes, hostname: str, address: str) -> bytes:
    """The host's file, hosts(5), but for the name `hostname`, which leads to `address`.

    With it goes its long form if that stands on the same line: `hostname --fqdn` says what it says on the host.
    """
    name, low = hostname.lower().encode(), text.lower()
    if not name or _is_same(name, b"localhost"):  # a host that nobody has named
        return text
    own: list[bytes] = []
    parts: list[bytes] = []
    done, at = 0, low.find(name)  # a file may have a hundred thousand lines: only those with the name are looked at
    while at >= 0:
        start, end = text.rfind(b"\n", 0, at) + 1, text.find(b"\n", at) + 1 or len(text)
        words = text[start:end].partition(b"#")[0].split()
        if name in (word.lower() for word in words[1:]):
            mine = [word for word in words[1:] if _is_same(word.lower(), name)]
            moved = set(mine)
            rest = [word for word in words if word not in moved]
            parts += [text[done:start], b"\t".join(rest) + b"\n" if len(rest) > 1 else b""]
            own += mine
            done = end
        at = low.find(name, end)
    parts.append(text[done:])
    before = b"".join(parts)
    own = own or [hostname.encode(), hostname.partition(".")[0].encode()]
    line = b"\t".join([address.encode(), *dict.fromkeys(own)])
    return before + b"\n" * (not before.endswith(b"\n") and before != b"") + line + b"\n"


def _is_same(one: bytes, other: bytes) -> bool:
    """Whether one is the other, or its long form."""
    return one == other or one.startswith(other + b".") or other.startswith(one + b".")


def begin(resolv_conf: str, aside: str, hostname: str, address: str) -> None:
    """Cover both files in this process's mount namespace, as far as the host has them.

    `aside`: a directory that nobody looks for there; what the program alone has lies over it.
    """
    found = beneath()
    try:
        namespace.mount_tmpfs(aside)
        _write(aside + _OWN_HOSTS, hosts(read_hosts(), hostname, address))
    except OSError:  # no room: its name leads where it leads on the host
        found[HOSTS] = None
    _lay(resolv_conf, aside, found)


def renew(resolv_conf: str, aside: str, text: bytes, found: Beneath, owner: int) -> None:
    """The same for a program that runs, as this process has entered its mount namespace; `text`: of its /etc/hosts.

    Only what is the host's file is covered, not what a sandbox has made of it. `owner`: the program's user.
    """
    if os.path.exists(aside + _OWN_HOSTS):  # else this namespace is none that `begin` has made, nor a copy
        _write(aside + _OWN_HOSTS, text, owner)
        _lay(resolv_conf, aside, found)


def give(aside: str, owner: int) -> None:
    """For a program that gives up root only after `begin`. Raises OSError."""
    os.chown(aside + _OWN_HOSTS, owner, -1)


def beneath() -> Beneath:
    """Which files the host has there now: device and inode."""
    return {path: _identity(path) for path in (RESOLV_CONF, HOSTS)}


def _identity(path: str) -> tuple[int, int] | None:
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino


def _lay(resolv_conf: str, aside: str, found: Beneath) -> None:
    for target, source in ((RESOLV_CONF, resolv_conf), (HOSTS, aside + _OWN_HOSTS)):
        if found[target] is not None and _identity(target) == found[target]:
            namespace.mount_over(target, source)


def read_hosts() -> bytes:
    """The host's file; empty if it has none."""
    try:
        with open(HOSTS, "rb") as file:
            return file.read()
    except OSError:
        return b""


def _write(path: str, text: bytes, owner: int | None = None) -> None:
    """Make the file, or give it other contents while it is read: it gets no shorter, empty lines fill the rest.

    Raises PermissionError unless it is `owner`'s: a program can put a link to any file there.
    """
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK | (os.O_CREAT if owner is None else 0), 0o644)
    try:
        if owner not in (None, os.fstat(fd).st_uid):
            raise PermissionError(errno.EPERM, f"{path} is not the program's own file")
        os.write(fd, text + b"\n" * (os.fstat(fd).st_size - len(text)))
        os.fchmod(fd, 0o644)
    finally:
        os.close(fd)
