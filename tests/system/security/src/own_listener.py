"""Tries to install seccomp filters after a line of input, and prints the results. It takes the call's number."""

import ctypes
import errno
import struct
import sys

SET_MODE_FILTER, NEW_LISTENER, PR_SET_NO_NEW_PRIVS = 1, 8, 38

libc = ctypes.CDLL(None, use_errno=True)
allow_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
program = struct.pack("HP", 1, ctypes.addressof(allow_all))
libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
print("ready", flush=True)
input()
for flags, pointer in ((0, program), (NEW_LISTENER, None), (NEW_LISTENER, program)):
    result = libc.syscall(int(sys.argv[1]), SET_MODE_FILTER, flags, pointer)
    print("installed" if result >= 0 else errno.errorcode[ctypes.get_errno()])
