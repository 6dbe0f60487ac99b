"""A program under a seccomp profile: `python filtered.py errno|kill CALL,CALL… PROGRAM [ARG]…`."""

import ctypes
import errno
import os
import sys

from appswitch.linux import arch, libc
from appswitch.linux.bpf.classic import ALLOW, FilterAssembler

_OTHER_NUMBERS = {
    "x86_64": {"unshare": 272, "mount": 165, "umount2": 166, "sethostname": 170},
    "aarch64": {"unshare": 97, "mount": 40, "umount2": 39, "sethostname": 161},
}
NUMBERS = arch.NUMBERS | _OTHER_NUMBERS[arch.MACHINE]
_SET_MODE_FILTER, _PR_SET_NO_NEW_PRIVS, _KILL_PROCESS = 1, 38, 0x80000000


class _Program(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("code", ctypes.c_char_p))


def install(action: str, calls: list[str]) -> None:
    """For good: these calls fail by EPERM, as by containers' engines, or end who makes them."""
    asm = FilterAssembler()
    asm.load_nr()
    for name in calls:
        asm.jump_equal(NUMBERS[name], yes="refuse")
    asm.ret(ALLOW)
    asm.label("refuse")
    asm.ret(_KILL_PROCESS) if action == "kill" else asm.fail(errno.EPERM)
    code = asm.assemble()
    libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    program = _Program(len(code) // 8, code)
    libc.syscall(NUMBERS["seccomp"], _SET_MODE_FILTER, 0, bytes(program))


if __name__ == "__main__":
    install(sys.argv[1], sys.argv[2].split(","))
    os.execv(sys.argv[3], sys.argv[3:])
