"""Interprets a program's seccomp filter for a given system call."""

import struct

from appswitch.launch import filter
from appswitch.linux.arch import AUDIT_ARCH

FILTER = filter.build()


def run(number: int, *arguments: int, arch: int = AUDIT_ARCH, code: bytes = FILTER) -> int:
    """The filter's answer to a call (struct seccomp_data, seccomp(2)); classic BPF as far as the filter uses it."""
    padded = [*arguments, *[0] * (6 - len(arguments))]
    data = struct.pack("=IIQ6Q", number & 0xFFFFFFFF, arch, 0, *(value & (1 << 64) - 1 for value in padded))
    accumulator, at = 0, 0
    while True:
        operation, yes, no, value = struct.unpack_from("HBBI", code, 8 * at)
        at += 1
        if operation == 0x20:
            [accumulator] = struct.unpack_from("=I", data, value)
        elif operation == 0x54:
            accumulator &= value
        elif operation == 0x06:
            return int(value)
        else:
            tests = {0x15: accumulator == value, 0x35: accumulator >= value, 0x45: bool(accumulator & value)}
            at += yes if tests[operation] else no
