"""Resolves the host's paths for a sandbox's layout.

A program can leave symbolic links in the folders that it may write to. Such a link must not widen the next sandbox that
starts there, so it is followed only as far as it stays within them.

For example, `run` refuses `--write cache` where `cache` points to `~/.ssh`. A user who does mean the link's target must
name the target itself.
"""

import errno
import os
import stat

from appswitch.model.sandbox.layout import READ, SandboxLayout

#: The kernel's limit for one lookup.
_MAX_LINKS = 40
MAX_FILE_SIZE = 1 << 20


def expand_home(path: str, home: str) -> str:
    """Replace a leading tilde. A shell leaves it in --write=~/.cache, and within quotes."""
    return home + path[1:] if path == "~" or path.startswith("~/") else path


def resolve(path: str, *, must_exist: bool = True) -> tuple[str, dict[str, str]]:
    """Return a path's real path, and the symbolic links on the way with their targets. Raises OSError."""
    links: dict[str, str] = {}
    followed = 0
    real = "" if path.startswith("/") else os.getcwd().rstrip("/")
    remaining = path.split("/")[::-1]
    while remaining:
        name = remaining.pop()
        if name == "..":
            real = real.rpartition("/")[0]
        elif name not in ("", "."):
            candidate = f"{real}/{name}"
            is_link = stat.S_ISLNK(os.lstat(candidate).st_mode) if must_exist else os.path.islink(candidate)
            if not is_link:
                real = candidate
                continue
            followed += 1
            if followed > _MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            target = os.readlink(candidate)
            links[candidate] = target
            remaining += target.split("/")[::-1]
            if target.startswith("/"):
                real = ""
    return real or "/", links


def find(layout: SandboxLayout, path: str) -> str | None:
    """Return the real path of an automatic entry, and record its links. Return None if it is missing or untrusted."""
    try:
        real, links = resolve(path)
    except OSError:
        return None
    if any(map(layout.is_untrusted, (real, *links))):
        return None
    layout.links |= links
    return real


def offer(layout: SandboxLayout, path: str, access: str = READ) -> str | None:
    """Add an automatic entry for a path that `find` accepts. Return its real path if the program will see it."""
    if (real := find(layout, path)) is None:
        return None
    layout.offer(real, access)
    return real if layout.is_visible(real) else None


def offer_exactly(layout: SandboxLayout, path: str) -> None:
    """Add an automatic entry without following links. A link works only if its target is in the sandbox anyway."""
    folder = os.path.dirname(path)
    if os.path.realpath(folder) != folder:
        return
    if os.path.islink(path):
        layout.links[path] = os.readlink(path)
    else:
        layout.offer(path)


def keep_links(layout: SandboxLayout, path: str) -> None:
    """Keep the user's own links to a file that the sandbox shows anyway, as in a repository of dotfiles."""
    try:
        real, links = resolve(path)
    except OSError:
        return
    if layout.is_visible(real) and not any(map(layout.is_untrusted, links)):
        layout.links |= links


def hide_matching(layout: SandboxLayout, folder: str, *patterns: str) -> None:
    """Hide the paths of `matching` that are read-only in the sandbox."""
    for path in matching(folder, *patterns):
        if layout.access(path) == READ and os.path.realpath(path) == path:
            layout.hide(path)


def matching(folder: str, *patterns: str) -> list[str]:
    """Return the existing paths in a folder that match a pattern. Each component of a pattern may have one `*`."""
    found = []
    for pattern in patterns:
        candidates = [folder]
        for component in pattern.split("/"):
            start, star, end = component.partition("*")
            if star:
                entries = [entry for each in candidates for entry in list_folder(each)]
                candidates = [each.path for each in entries if each.name.startswith(start) and each.name.endswith(end)]
            else:
                candidates = [f"{each}/{component}" for each in candidates]
        found += [path for path in candidates if os.path.lexists(path)]
    return found


def protect(layout: SandboxLayout, path: str) -> None:
    """Make an existing path read-only, and also each link to it that the program could replace."""
    try:
        real, links = resolve(path)
    except OSError:
        return
    for each in (*links, real):
        layout.protect(each)


def is_program(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)


def make_private_folder(path: str) -> None:
    """Create a folder and those above it, if they are missing, for their user alone. Raises OSError."""
    old_umask = os.umask(0o077)
    try:
        os.makedirs(path, exist_ok=True)
    finally:
        os.umask(old_umask)


def read_text(path: str) -> str:
    return os.fsdecode(read_bytes(path))


def read_bytes(path: str, limit: int = MAX_FILE_SIZE) -> bytes:
    """Return the start of a regular file, or nothing for anything else. A pipe in its place does not block."""
    try:
        if not stat.S_ISREG(os.stat(path).st_mode):
            return b""
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
        try:
            return os.read(fd, min(limit, os.fstat(fd).st_size))
        finally:
            os.close(fd)
    except OSError:
        return b""


def list_folder(path: str) -> list[os.DirEntry[str]]:
    """Return a folder's entries, or none if it cannot be read."""
    try:
        with os.scandir(path) as entries:
            return list(entries)
    except OSError:
        return []
