"""Overrides /etc/resolv.conf and /etc/hosts for a program, with bind mounts in its own mount namespace.

The first points to the switch's resolver. The second maps the hostname to the program's virtual IP. The kernel removes
such a mount when the host replaces the file beneath it (rename(2)), so the switch then calls `renew`.
"""

from __future__ import annotations

import errno
import os

from appswitch.linux.isolation import mounts, namespace

RESOLV_CONF, HOSTS = "/etc/resolv.conf", "/etc/hosts"
_OWN_HOSTS = "/hosts"

FileIds = dict[str, tuple[int, int] | None]


def hosts(text: bytes, hostname: str, address: str) -> bytes:
    """Return the hosts(5) file `text` with `hostname` mapped to `address`.

    A fully qualified name on the same line moves with it, so that `hostname --fqdn` answers as it does on the host.
    """
    name, lowercase = hostname.lower().encode(), text.lower()
    if not name or _is_same_host(name, b"localhost"):  # the host has no name of its own
        return text
    own_names: list[bytes] = []
    parts: list[bytes] = []
    # Search for the name instead of parsing every line, because a file may have a hundred thousand lines.
    copied_to, position = 0, lowercase.find(name)
    while position >= 0:
        start, end = text.rfind(b"\n", 0, position) + 1, text.find(b"\n", position) + 1 or len(text)
        fields = text[start:end].partition(b"#")[0].split()
        if name in (field.lower() for field in fields[1:]):
            matching = [field for field in fields[1:] if _is_same_host(field.lower(), name)]
            moved = set(matching)
            rest = [field for field in fields if field not in moved]
            parts += [text[copied_to:start], b"\t".join(rest) + b"\n" if len(rest) > 1 else b""]
            own_names += matching
            copied_to = end
        position = lowercase.find(name, end)
    parts.append(text[copied_to:])
    other_lines = b"".join(parts)
    own_names = own_names or [hostname.encode(), hostname.partition(".")[0].encode()]
    line = b"\t".join([address.encode(), *dict.fromkeys(own_names)])
    separator = b"\n" if other_lines and not other_lines.endswith(b"\n") else b""
    return other_lines + separator + line + b"\n"


def _is_same_host(name: bytes, other: bytes) -> bool:
    """Return whether the names are equal, or one is a qualified form of the other."""
    return name == other or name.startswith(other + b".") or other.startswith(name + b".")


def install(resolv_conf: str, private_dir: str, hostname: str, address: str) -> None:
    """Mount over both files in this process's mount namespace, if the host has them.

    `private_dir` is a directory that the program does not need. A tmpfs for its own files is mounted over it.
    """
    host_ids = file_ids()
    try:
        namespace.mount_tmpfs(private_dir)
        _write(private_dir + _OWN_HOSTS, hosts(read_hosts(), hostname, address))
    except OSError:  # without space for the file, the hostname resolves as on the host
        host_ids[HOSTS] = None
    _mount_overrides(resolv_conf, private_dir, host_ids)


def renew(resolv_conf: str, private_dir: str, text: bytes, host_ids: FileIds, owner: int) -> None:
    """Restore the mounts of a running program, whose mount namespace this process has entered.

    `text` is its new /etc/hosts and `owner` its user. Only files that match `host_ids` are mounted over, so that the
    program's own mounts stay in place.
    """
    if os.path.exists(private_dir + _OWN_HOSTS):  # otherwise this namespace does not descend from `install`
        _write(private_dir + _OWN_HOSTS, text, owner)
        _mount_overrides(resolv_conf, private_dir, host_ids)


def set_owner(private_dir: str, owner: int) -> None:
    """Give the program's hosts file to its user, for a program that drops root after `install`. Raises OSError."""
    os.chown(private_dir + _OWN_HOSTS, owner, -1)


def file_ids() -> FileIds:
    """Return the device and inode that each of the two files has now, or None for a missing one."""
    return {path: _file_id(path) for path in (RESOLV_CONF, HOSTS)}


def _file_id(path: str) -> tuple[int, int] | None:
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _mount_overrides(resolv_conf: str, private_dir: str, host_ids: FileIds) -> None:
    for target, source in ((RESOLV_CONF, resolv_conf), (HOSTS, private_dir + _OWN_HOSTS)):
        if host_ids[target] is not None and _file_id(target) == host_ids[target]:
            mounts.mount_over(target, source)


def read_hosts() -> bytes:
    """Return the contents of /etc/hosts, or nothing if it cannot be read."""
    try:
        with open(HOSTS, "rb") as file:
            return file.read()
    except OSError:
        return b""


def _write(path: str, text: bytes, owner: int | None = None) -> None:
    """Create the file, or overwrite it in place. It is padded with newlines and never shrinks, as it may have readers.

    Raises PermissionError if `owner` is given and does not own it, because a program can put a link to any file there.
    """
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK | (os.O_CREAT if owner is None else 0), 0o644)
    try:
        if owner not in (None, os.fstat(fd).st_uid):
            raise PermissionError(errno.EPERM, f"{path} is not the program's own file")
        os.write(fd, text + b"\n" * (os.fstat(fd).st_size - len(text)))
        os.fchmod(fd, 0o644)
    finally:
        os.close(fd)
