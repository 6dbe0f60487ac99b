"""Recognizes release folders behind a link named `current`, such as /srv/shop/current -> releases/42.

A path through that link identifies an application across its releases. All other links are resolved.
"""

import os
from contextlib import suppress
from pathlib import Path

LINK_NAME = "current"
#: All folders in a folder of this name are taken for releases of one application.
RELEASES_FOLDER = "releases"


def real(path: Path) -> Path:
    return Path(os.path.realpath(path))


def link_in(folder: Path) -> Path | None:
    """Return the last `current` link in an absolute path, if it has one."""
    if LINK_NAME not in folder.parts:
        return None
    return next((each for each in (folder, *folder.parents) if each.name == LINK_NAME and os.path.islink(each)), None)


def through_link(folder: Path, typed: Path) -> Path | None:
    """Return the path of a real folder through the `current` link in `typed`, or None if it is not behind one."""
    if (link := link_in(typed)) is None or not folder.is_relative_to(release := real(link)):
        return None
    return real(link.parent) / LINK_NAME / folder.relative_to(release)


def find_link(folder: Path) -> Path | None:
    """Return the path of a real folder through a `current` link above it. A stranger's link does not count."""
    for link in (parent / LINK_NAME for parent in folder.parents):
        with suppress(OSError):
            is_trusted = link.lstat().st_uid in (0, os.geteuid(), folder.stat().st_uid)
            if is_trusted and (linked := through_link(folder, link)):
                return linked
    return None


def release_of(folder: Path, linked: Path) -> Path | None:
    """Return the release in which a real folder has the place of `linked`. Releases lie beside the link's target."""
    if (link := link_in(linked)) is None:
        return None
    releases, inner = real(link).parent, linked.relative_to(link)
    candidates = (each for each in (folder, *folder.parents) if each.parent == releases and each != link)
    return next((release for release in candidates if release / inner == folder), None)


def shell_folder() -> Path | None:
    """Return the current folder as the shell names it, or None if PWD is missing or wrong, as under sudo.

    A shell that has entered `current` stays in the old release when the link changes, but still means the link.
    """
    named = Path(os.environ.get("PWD", ""))
    if not named.is_absolute() or ".." in named.parts:
        return None
    try:
        actual = Path.cwd()
    except OSError:  # the old release was removed
        return named if link_in(named) else None
    return named if real(named) == actual or release_of(actual, named) else None


def absolute(text: str) -> Path:
    """Return the absolute form of a path that the user has typed, with the links by which the shell came here.

    Raises OSError if the current folder was removed.
    """
    if os.path.isabs(text) or ".." in Path(text).parts:
        return Path(os.path.abspath(text))
    return (shell_folder() or find_link(Path.cwd()) or Path.cwd()) / text
