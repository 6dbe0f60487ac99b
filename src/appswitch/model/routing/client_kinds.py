"""Recognizes the few clients whose non-blocking connects can fail over without a placeholder, which is faster.

That way connects the program's own socket again, so poll() reports the first instance's error for a moment, although
SO_ERROR then gives 0. Many clients give up at that error, and some never notice the connection afterwards. So it is
only for the programs that tests/system/hosts/test_hosts_failover_clients.py tries, and only while they have loaded no
other network code. That rules out every interpreter.
"""

import re
import struct

_TESTED_EXECUTABLES = ("nginx", "haproxy")
#: The shared libraries of those programs that open no connection of their own.
_HARMLESS_LIBRARY = (
    r"(?:ld-linux[-\w]*|ld-musl[-\w]*"
    r"|lib(?:c|m|dl|rt|pthread|resolv|nss_(?:files|dns|compat|systemd)|gcc_s|stdc\+\+|atomic|cap|systemd|jemalloc"
    r"|crypt|ssl|crypto|gcrypt|gpg-error|pcre[-\w]*|z|zstd|lzma|lz4|lua5\.\d|opentracing[-\w]*))\.so"
)
_LIBRARY_NAME = re.compile(r"[^/\n]+\.so\b[^/\n]*$", re.MULTILINE)
#: The type and name of the ELF note with Go's build ID.
_GO_NOTE = b"\4\0\0\0Go\0\0"
#: The offset of the section headers, in the header of a 64-bit ELF file.
_SECTIONS_OFFSET = struct.Struct("=40xQ")


def survives_failover(executable: str, memory_map: str, first_page: bytes) -> bool:
    """Return whether a process needs no placeholder, given its executable's path and first page, and /proc/PID/maps."""
    is_tested = executable.rpartition("/")[2] in _TESTED_EXECUTABLES or _is_pure_go(first_page)
    return is_tested and all(re.match(_HARMLESS_LIBRARY, name) for name in _LIBRARY_NAME.findall(memory_map))


def is_go(first_page: bytes) -> bool:
    """Return whether an executable that starts with these bytes was built by Go."""
    return _GO_NOTE in first_page


def _is_pure_go(first_page: bytes) -> bool:
    """Return whether Go's own linker made an executable, which it does only if no package but Go's own has C code.

    Unlike other linkers, it puts the section headers at the start of the file.
    """
    if not is_go(first_page) or len(first_page) < _SECTIONS_OFFSET.size:
        return False
    [sections_offset] = _SECTIONS_OFFSET.unpack_from(first_page)
    return bool(0 < sections_offset < len(first_page))
