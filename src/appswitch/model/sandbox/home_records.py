"""Decides which lasting home belongs to a project's folder.

A *record* ties a home to the folder's identity and to a profile, or to none. The home itself is never renamed, because
the tools that are installed in it know its path.
"""

from appswitch.util import formats
from appswitch.util.text.digest import sha256

#: The folder among the homes that has their records.
FOLDER = ".projects"
#: Programs such as gpg-agent put sockets into the home, and a socket's whole path has at most 107 bytes.
_MAX_PREFIX_LENGTH = 14
_DIGITS = 16


class HomeRecord:
    """The `identity` is that of `linux.folder_handle`, and `folder` the path at which a sandbox last started."""

    def __init__(self, profile: str, folder: str, identity: tuple[int, int, str], home: str = "") -> None:
        self.profile = profile
        self.folder = folder
        self.identity = identity
        #: The name of the record's file.
        self.key = sha256("\0".join([profile, *map(str, identity)])).hex()[:_DIGITS]
        #: The name of the home's folder.
        self.home = home or f"{_prefix(profile, folder)}-{self.key}"

    def is_of(self, folder: str, identity: tuple[int, int, str]) -> bool:
        """Return whether this is the record's folder. A file system such as XFS can get another ID at a boot."""
        is_renumbered = folder == self.folder and bool(identity[2]) and identity[1:] == self.identity[1:]
        return identity == self.identity or is_renumbered

    def encode(self) -> bytes:
        fields = (formats.HOME_RECORD, self.profile, self.folder, *self.identity, self.home)
        return "\0".join(map(str, fields)).encode(errors="surrogateescape")


def decode(data: bytes) -> HomeRecord | None:
    """Return the record of `HomeRecord.encode`, or None if it is damaged or of a later version."""
    try:
        version, profile, folder, file_system, inode, handle, home = data.decode(errors="surrogateescape").split("\0")
        is_valid = int(version) == formats.HOME_RECORD and home[:1].isalnum() and "/" not in home
        return HomeRecord(profile, folder, (int(file_system), int(inode), handle), home) if is_valid else None
    except ValueError:
        return None


def first_home(wanted: HomeRecord, records: list[HomeRecord], unrecorded: str) -> str:
    """Return the home for a folder that has no record under its key.

    `unrecorded` is the existing home that a release before 0.10.0 has made for this profile and path, or "".
    """
    for record in records:
        if record.profile == wanted.profile and record.is_of(wanted.folder, wanted.identity):
            return record.home
    is_free = unrecorded and all(record.home != unrecorded for record in records)
    return unrecorded if is_free else wanted.home


def _prefix(profile: str, folder: str) -> str:
    text = f"{profile} {folder.rpartition('/')[2]}".lower()
    words = "".join(character if character.isascii() and character.isalnum() else " " for character in text).split()
    return "-".join(words)[:_MAX_PREFIX_LENGTH].rstrip("-") or "home"
