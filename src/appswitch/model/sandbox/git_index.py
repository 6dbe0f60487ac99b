"""Finds a path in git's index (gitformat-index(5)), without running git in a repository that a program can write."""

MAX_SIZE = 256 << 20
_NAME_LENGTH = 0xFFF
_HAS_EXTENDED_FLAGS = 0x4000
_VERSION_4 = b"DIRC\0\0\0\4"
_HEADER_SIZE = 12
#: The offset of an entry's flags, with SHA-1 and with SHA-256.
_FLAGS_OFFSETS = (60, 72)


def is_tracked(index: bytes, path: bytes) -> bool:
    """Return whether the index has this file, or one in this folder."""
    if index.startswith(_VERSION_4):
        return any(_is_in_version_4(index, path, offset) for offset in _FLAGS_OFFSETS)
    start = index.find(path)
    while start >= 0:
        end = index.find(b"\0", start)
        is_entry = int.from_bytes(index[start - 2 : start]) & _NAME_LENGTH == end - start  # its flags precede it
        if is_entry and index[start + len(path) : start + len(path) + 1] in (b"\0", b"/"):
            return True
        start = index.find(path, start + 1)
    return False


def _is_in_version_4(index: bytes, path: bytes, flags_offset: int) -> bool:
    """Search an index in which each entry gives a number of bytes to drop from the previous name, and a new ending."""
    name = b""
    position = _HEADER_SIZE
    while name < path + b"/":  # the entries are sorted
        position += flags_offset
        flags = int.from_bytes(index[position : position + 2])
        dropped, position = _read_number(index, position + (4 if flags & _HAS_EXTENDED_FLAGS else 2))
        end = index.find(b"\0", position)
        name = name[: len(name) - dropped] + index[position:end]
        if end < 0 or len(name) != flags & _NAME_LENGTH:  # past the last entry, or the other hash function
            return False
        if name == path:
            return True
        position = end + 1
    return name.startswith(path + b"/")


def _read_number(index: bytes, position: int) -> tuple[int, int]:
    """Return a number of variable width, and the position after it. Two bytes suffice for the length of any path."""
    first, second = index[position : position + 2].ljust(2, b"\0")
    if first < 0x80:
        return first, position + 1
    return ((first & 0x7F) + 1) << 7 | second, position + 2
