"""Loads the programs of an object file that clang has compiled, and attaches them to control groups.

Each program is a section whose only relocations are maps, so neither libbpf nor the kernel's BTF is needed.
"""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Mapping

from appswitch.linux.bpf.objects import LICENSE, bpf

_PROG_LOAD, _PROG_ATTACH = 5, 8
_ALLOW_MULTI = 2
_PSEUDO_MAP_FD = 1 << 4
_PREFIX = "hook/"
_LOG_SIZE = 1 << 24


def programs(elf: bytes, maps: Mapping[str, int]) -> dict[str, bytes]:
    """The code of each section `hook/NAME`, with the descriptors of `maps` for their symbols. Raises KeyError."""
    start, count, names_at = struct.unpack_from("<40xQ12xHH", elf)
    headers = list(struct.iter_unpack("<I20xQQ24x", elf[start : start + 64 * count]))

    def string(offset: int) -> str:
        begin = headers[names_at][1] + offset
        return elf[begin : elf.index(b"\0", begin)].decode()

    sections = {string(name): elf[offset : offset + size] for name, offset, size in headers}
    symbols = [string(name) for (name,) in struct.iter_unpack("<I20x", sections[".symtab"])]
    found = {}
    for name in (name for name in sections if name.startswith(_PREFIX)):
        code = bytearray(sections[name])
        for offset, symbol in struct.iter_unpack("<Q4xI", sections.get(f".rel{name}", b"")):
            code[offset + 1] |= _PSEUDO_MAP_FD
            struct.pack_into("<i", code, offset + 4, maps[symbols[symbol]])
        found[name.removeprefix(_PREFIX)] = bytes(code)
    return found


def load(name: str, code: bytes, kind: int, attach_type: int) -> int:
    """Returns the program's descriptor. Raises OSError, with the verifier's last lines if it has refused."""
    held, license_ = ctypes.create_string_buffer(code, len(code)), ctypes.create_string_buffer(LICENSE)

    def attempt(log: ctypes.Array[ctypes.c_char] | None) -> int:
        head = struct.pack("=IIQQ", kind, len(code) // 8, ctypes.addressof(held), ctypes.addressof(license_))
        logging = struct.pack("=IIQ", 1, len(log), ctypes.addressof(log)) if log else bytes(16)
        return bpf(_PROG_LOAD, head + logging + struct.pack("=8x15sx4xI", name.encode(), attach_type))

    try:
        return attempt(None)
    except OSError:
        log = ctypes.create_string_buffer(_LOG_SIZE)
        try:
            return attempt(log)
        except OSError as error:
            reason = " ".join(log.value.decode(errors="replace").splitlines()[-3:-1]) or error.strerror
            raise OSError(error.errno, f"{name}: {reason}") from None


def attach(program: int, cgroup: int, attach_type: int) -> None:
    """Beside the programs that others have attached, and for as long as the group exists. Raises OSError."""
    bpf(_PROG_ATTACH, struct.pack("=IIII", cgroup, program, attach_type, _ALLOW_MULTI))
