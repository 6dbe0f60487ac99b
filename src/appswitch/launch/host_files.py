"""Overrides files of /etc for a program, with bind mounts in its own mount namespace.

Its resolv.conf points to the switch's resolver, and its hosts file maps the hostname to its virtual IP. On a host that
relies on lookup daemons, it also gets its own nsswitch.conf (`nsswitch.py`), passwd and group (`accounts.py`). The
kernel removes such a mount when the host replaces the file beneath it (rename(2)), so the switch then renews it
(switch/supervisor/programs/host_files_renewal.py).
"""

import os

from appswitch.launch import accounts, nsswitch
from appswitch.linux.isolation import mounts, namespace

RESOLV_CONF, HOSTS = "/etc/resolv.conf", "/etc/hosts"
#: The files that a program may have its own version of. Each has the same name in the private directory.
OVERRIDDEN = (RESOLV_CONF, HOSTS, nsswitch.PATH, accounts.PASSWD, accounts.GROUP)
#: Beside a program's passwd and group, a file with this suffix has only the added lines.
ADDED_SUFFIX = "-added"

FileIds = dict[str, tuple[int, int] | None]


def hosts(text: bytes, hostname: str, address: str, machine: tuple[str, str] | None = None) -> bytes:
    """Return a program's hosts(5) file, given the host's.

    For a program with a hostname of its own, `machine` has the host's name and the program's virtual IP. If that name
    stands for loopback, it gets the virtual IP, at which other programs of the same name listen when they bind it.
    """
    if machine is not None and _is_listed_at_loopback(text, machine[0]):
        text = with_hostname(text, *machine)
    return with_hostname(_without_links(text), hostname, address)


def _is_listed_at_loopback(text: bytes, hostname: str) -> bool:
    name = hostname.lower().encode()
    lines = (line.partition(b"#")[0].split() for line in text.lower().splitlines() if name in line)
    return any(name in fields[1:] and (fields[0].startswith(b"127.") or fields[0] == b"::1") for fields in lines)


def _without_links(text: bytes) -> bytes:
    """Remove the names below `localhost` that only stand for loopback.

    The switch's resolver gives the same answer for them, and learns from the query that a link is about to be used.
    """
    if b".localhost" not in text.lower():
        return text
    lines = []
    for line in text.splitlines(keepends=True):
        address, *names = line.partition(b"#")[0].split() or [b""]
        others = [name for name in names if not name.lower().endswith(b".localhost")]
        if address not in (b"127.0.0.1", b"::1") or others == names:
            lines.append(line)
        elif others:
            lines.append(b"\t".join([address, *others]) + b"\n")
    return b"".join(lines)


def with_hostname(text: bytes, hostname: str, address: str) -> bytes:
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


def install(
    resolv_conf: str, private_dir: str, hostname: str, address: str, machine: tuple[str, str] | None = None
) -> None:
    """Mount over resolv.conf, hosts and if need be nsswitch.conf in this mount namespace, if the host has them.

    `private_dir` is a directory that the program does not need. A tmpfs for its own files is mounted over it.
    """
    host_ids, sources = file_ids(), {RESOLV_CONF: resolv_conf}
    texts = {HOSTS: hosts(read(HOSTS), hostname, address, machine)}
    if (composed := nsswitch.for_programs(original := nsswitch.read())) != original:
        texts[nsswitch.path()] = composed
    try:
        namespace.mount_tmpfs(private_dir)
        for target, text in texts.items():
            _write(_own_path(private_dir, target), text)
            sources[target] = _own_path(private_dir, target)
    except OSError:  # without space for the files, the host's apply
        pass
    _mount_overrides(sources, host_ids)


def add_accounts(private_dir: str, lines: dict[str, bytes]) -> None:
    """Mount files with the `accounts.missing_lines` in this mount namespace, after `install`. Raises OSError."""
    for target, added in lines.items():
        own_path = _own_path(private_dir, target)
        _write(own_path + ADDED_SUFFIX, added)
        _write(own_path, accounts.extended(read(target), added))
        mounts.mount_over(target, own_path)


def set_owner(private_dir: str, owner: int) -> None:
    """Give the program's hosts file to its user, for a program that drops root after `install`. Raises OSError.

    The other files stay root's: setuid programs work there, and trust them.
    """
    os.chown(_own_path(private_dir, HOSTS), owner, -1)


def _own_path(private_dir: str, target: str) -> str:
    return f"{private_dir}/{os.path.basename(target)}"


def file_ids() -> FileIds:
    """Return the device and inode that each of the host's files has now, or None for a missing one."""
    return {path: file_id(path) for path in (*OVERRIDDEN, nsswitch.VENDOR_PATH)}


def file_id(path: str) -> tuple[int, int] | None:
    """Return the device and inode of a file or link, or None if it is missing."""
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def _mount_overrides(sources: dict[str, str], host_ids: FileIds) -> None:
    for target, source in sources.items():
        if host_ids[target] is not None and file_id(target) == host_ids[target]:
            mounts.mount_over(target, source)


def read(path: str) -> bytes:
    """Return the contents of one of the host's files, or nothing if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return b""


def _write(path: str, text: bytes) -> None:
    with open(path, "wb") as file:
        file.write(text)
        os.fchmod(file.fileno(), 0o644)
