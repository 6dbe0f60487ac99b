"""Attaches eBPF programs to network devices, where they see every packet (tcx, Linux 6.6)."""

import errno
import os
import struct

from appswitch.linux import libc
from appswitch.linux.bpf import attached, loader
from appswitch.linux.bpf.assembler import R0, R2, R3, Assembler
from appswitch.linux.bpf.maps import PROG_ARRAY, BpfMap, MapSpec

#: The type of these programs, BPF_PROG_TYPE_SCHED_CLS.
PROGRAM_TYPE = 3
#: A program sees packets before the network stack receives them, or before the device sends them.
INGRESS, EGRESS = 46, 47

_TAIL_CALL, _TCX_NEXT = 12, -1
_NO_DEVICE = 0x7FFFFFFF


def attach(program: int, ifindex: int, direction: int) -> None:
    """Attach a program to a device of the current network namespace, replacing any program of the same name.

    This takes about 10 ms (synchronize_rcu). Raises OSError, with ENODEV if there is no such device.
    """
    for id_ in attached.ids(ifindex, direction):
        with libc.closing_fd(attached.open_program(id_)) as other:
            if attached.name(other) == attached.name(program):
                loader.attach(program, ifindex, direction, loader.REPLACE, other)
                return
    loader.attach(program, ifindex, direction, 0)


def attach_while_open(program: int, ifindex: int, direction: int, name: str) -> int:
    """Attach a program until every copy of the returned descriptor is closed. Closing does not block.

    A BPF link would do the same, but each link delays its process's exit by 10 ms. Instead, a stub called `name` stays
    on the device and tail-calls the program through a map, which the kernel empties when its last descriptor closes.
    """
    table = BpfMap.create(name, MapSpec(PROG_ARRAY, 4, 4, 1))
    try:
        table.put(bytes(4), struct.pack("=I", program))
        asm = Assembler()
        asm.map(R2, table.fd)
        asm.mov(R3, 0)
        asm.call(_TAIL_CALL)
        asm.mov(R0, _TCX_NEXT)
        asm.exit()
        load_and_attach(name, asm.assemble(), ifindex, direction)
    except OSError:
        os.close(table.fd)
        raise
    return table.fd


def load_and_attach(name: str, code: bytes, ifindex: int, direction: int) -> None:
    """Load a program that only this device uses. Raises OSError."""
    with libc.closing_fd(loader.load(name, code, PROGRAM_TYPE)) as program:
        attach(program, ifindex, direction)


def check_support() -> None:
    """Raise OSError if the kernel lacks tcx, or this process may not use it."""
    asm = Assembler()
    asm.mov(R0, 0)
    asm.exit()
    try:
        load_and_attach("probe", asm.assemble(), _NO_DEVICE, INGRESS)
    except OSError as error:
        if error.errno != errno.ENODEV:
            raise
