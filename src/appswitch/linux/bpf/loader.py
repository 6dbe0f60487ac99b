"""Loads eBPF programs into the kernel and attaches them. The code comes from clang or from `assembler`."""

import ctypes
import struct
from collections.abc import Mapping

from appswitch.linux.bpf.syscall import Buffer, bpf, to_buffer

#: Flags of `attach`: run beside the programs that are already attached, or replace one of them.
ALLOW_MULTI, REPLACE = 2, 4

_PROG_LOAD, _PROG_ATTACH = 5, 8
_PSEUDO_MAP_FD = 1 << 4
_LICENSE = "Apache-2.0"
_SECTION_PREFIX = "hook/"
_LOG_SIZE = 1 << 24


def read_object(elf: bytes, maps: Mapping[str, int]) -> dict[str, bytes]:
    """Return the code of each section `hook/NAME` of an object file, linked to the descriptors in `maps`.

    Maps are the only relocations, so neither libbpf nor the kernel's BTF is needed. Raises KeyError if one is missing.
    """
    start, count, names_index = struct.unpack_from("<40xQ12xHH", elf)  # Elf64_Ehdr: e_shoff, e_shnum, e_shstrndx
    headers = list(struct.iter_unpack("<I20xQQ24x", elf[start : start + 64 * count]))  # Elf64_Shdr: name, offset, size
    _, names_start, _ = headers[names_index]

    def string(offset: int) -> str:
        return elf[names_start + offset : elf.index(b"\0", names_start + offset)].decode()

    sections = {string(name): elf[offset : offset + size] for name, offset, size in headers}
    symbols = [string(name) for (name,) in struct.iter_unpack("<I20x", sections[".symtab"])]
    programs = {}
    for name in (name for name in sections if name.startswith(_SECTION_PREFIX)):
        code = bytearray(sections[name])
        for offset, symbol in struct.iter_unpack("<Q4xI", sections.get(f".rel{name}", b"")):  # Elf64_Rel
            code[offset + 1] |= _PSEUDO_MAP_FD  # in struct bpf_insn: src_reg, and then imm at offset 4
            struct.pack_into("<i", code, offset + 4, maps[symbols[symbol]])
        programs[name.removeprefix(_SECTION_PREFIX)] = bytes(code)
    return programs


def load(
    name: str,
    code: bytes,
    kind: int,
    attach_type: int = 0,
    *,
    explain: bool = False,
    flags: int = 0,
    license_name: str = _LICENSE,
) -> int:
    """Load a program and return its descriptor. Raises OSError.

    With `explain`, a failed load is repeated with a 16 MiB log, and the error quotes the verifier's last lines.
    """
    instructions, license_ = to_buffer(code), to_buffer(license_name.encode() + b"\0")

    def attempt(log: Buffer | None) -> int:
        head = struct.pack("=IIQQ", kind, len(code) // 8, ctypes.addressof(instructions), ctypes.addressof(license_))
        logging = struct.pack("=IIQ", 1, len(log), ctypes.addressof(log)) if log else bytes(16)
        return bpf(_PROG_LOAD, head + logging + struct.pack("=4xI15sx4xI", flags, name.encode(), attach_type))

    try:
        return attempt(None)
    except OSError:
        if not explain:
            raise
    log = ctypes.create_string_buffer(_LOG_SIZE)
    try:
        return attempt(log)
    except OSError as error:
        reason = " ".join(log.value.decode(errors="replace").splitlines()[-3:-1]) or error.strerror
        raise OSError(error.errno, f"{name}: {reason}") from None


def attach(program: int, target: int, attach_type: int, flags: int, replaced: int = 0) -> None:
    """Attach a program to a cgroup (a descriptor) or a device (an index), for its lifetime. Raises OSError."""
    bpf(_PROG_ATTACH, struct.pack("=5I", target, program, attach_type, flags, replaced))
