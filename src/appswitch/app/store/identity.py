"""Decides which record is a copy's, and derives the names of what a new copy owns. This module does no I/O.

A copy is a folder, with the name of `--as` and the file of `--file` if it has those. Its folder is recognized by the
first of these that applies:

1. The folder's identity, which survives a move within a file system.
2. The token of its checkout, which survives a move to another. A worktree that is made again has a new one.
3. Its path, where there is no token: outside git, behind a `current` link, and in a sandbox, which could forge one.

For example, `git worktree move fix review` keeps the folder, so `review.shop` has the record and the data of
`fix.shop`. A new worktree `fix` then has a new folder and a new token, and gets a new record.
"""

import hashlib
import os
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from appswitch.app.store.records import CopyRecord
from appswitch.features.docker import names
from appswitch.linux.folder_id import FolderId


class Site(NamedTuple):
    """What an application's folder shows of itself now."""

    path: str
    folder: FolderId | None = None  # None behind a `current` link
    token: str = ""
    subfolder: str = ""
    is_confined: bool = False


class Evidence(IntEnum):
    """Why a record is taken for a folder's. A higher value wins."""

    NONE = 0
    PATH = 1
    TOKEN = 2
    FOLDER = 3


def evidence(record: CopyRecord, site: Site) -> Evidence:
    """Return how surely a record is that of a copy in this folder."""
    has_path = record.folder_path == site.path
    recorded = record.checkout.token if record.checkout else ""
    is_by_token = bool(recorded or site.token) and not (record.is_confined or site.is_confined)
    has_token = is_by_token and (recorded, record.subfolder) == (site.token, site.subfolder)
    # Without a handle, the same inode number may have passed to an unrelated folder.
    if record.folder and site.folder and record.folder.matches(site.folder) and (site.folder.handle or has_token):
        return Evidence.FOLDER
    if is_by_token:
        return Evidence.TOKEN if has_token and record.file else Evidence.NONE
    return Evidence.PATH if has_path else Evidence.NONE


def find(records: Iterable[CopyRecord], site: Site, as_name: str, variant: str) -> CopyRecord | None:
    """Return the record of the folder's copy with this chosen name and file, if it has one."""
    own = (each for each in records if (each.as_name, each.variant) == (as_name, variant) and evidence(each, site))
    return max(own, key=lambda each: evidence(each, site), default=None)


def browser_name(name: str, folder: str, machine: str) -> str:
    """Return the usual name of the directory with a copy's browser profiles."""
    return f"{name}-{_digest(machine, folder)}"


def own_browser_name(record: CopyRecord, others: Iterable[CopyRecord], machine: str) -> str:
    """Return the directory that a copy has, or else the usual one, unless a copy elsewhere has that by now."""
    wanted = record.browser or browser_name(record.name, record.folder_path, machine)
    place = record.name, record.folder_path
    is_taken = any(each.browser == wanted and (each.name, each.folder_path) != place for each in others)
    return f"{record.name}-{record.id}" if is_taken else wanted


def docker_owner(record: CopyRecord, site: Site, others: Iterable[CopyRecord], *, needs_prefix: bool) -> str:
    """Return the text that labels a copy's objects in Docker. It keeps one that it has, unless that lacks a prefix.

    The first derives from the token, so that objects which are older than the record stay the copy's.
    """
    if record.docker_owner and not (names.is_main(record.docker_owner) and (needs_prefix or record.as_name)):
        return record.docker_owner
    token, subfolder = f"{os.path.basename(site.path)}\0{site.path}", ""
    if record.checkout:
        token, subfolder = record.checkout.token, record.subfolder
    owner = derive_owner(token, subfolder, record.as_name, needs_prefix=needs_prefix)
    if any(each.docker_owner == owner and each.file and not evidence(each, site) for each in others):
        return derive_owner(token, record.id, record.as_name, needs_prefix=needs_prefix)  # a copy has moved from here
    return owner


def derive_owner(token: str, subfolder: str, as_name: str, *, needs_prefix: bool) -> str:
    """Derive an owner. The token begins with the name that its folder had first, which people can recognize."""
    digest = _digest(str(os.geteuid()), token, subfolder, as_name)
    if not as_name and not needs_prefix:
        return names.main_owner(digest)
    return names.separate_owner(as_name or token.partition("\0")[0], digest)


def _digest(*texts: str) -> str:
    return hashlib.sha256(os.fsencode("\0".join(texts))).hexdigest()[:12]
