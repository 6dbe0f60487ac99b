"""Interprets a program's seccomp filter for a given system call."""

import struct

from appswitch.launch import filter
from appswitch.linux.arch import AUDIT_ARCH

FILTER = list(struct.iter_unpack("HBBI", filter.build()))


def run(number: int, *arguments: int, arch: int = AUDIT_ARCH) -> int:
    """The filter's answer to a call (struct seccomp_data, seccomp(2)); classic BPF as far as the filter uses it."""
    padded = [*arguments, *[0] * (6 - len(arguments))]
    data = struct.pack("=IIQ6Q", number & 0xFFFFFFFF, arch, 0, *(value & (1 << 64) - 1 for value in padded))
    accumulator, at = 0, 0
    while True:
        code, yes, no, value = FILTER[at]
        at += 1
        if code == 0x20:
            [accumulator] = struct.unpack_from("=I", data, value)
        elif code == 0x54:
            accumulator &= value
        elif code == 0x06:
            return int(value)
        else:
            test = {0x15: accumulator == value, 0x35: accumulator >= value, 0x45: bool(accumulator & value)}[code]
            at += yes if test else no
