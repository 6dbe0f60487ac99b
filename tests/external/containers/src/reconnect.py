"""reconnect.py PID: connect each connection of a process anew, as a program does that has won the race with the switch.

Prints the result for each socket that belongs to another network namespace than the process.
"""

import ctypes
import errno
import fcntl
import os
import socket
import sys

PIDFD_GETFD, SIOCGSKNS = 438, 0x894C
libc, pid = ctypes.CDLL(None), int(sys.argv[1])
for number in sorted(map(int, os.listdir(f"/proc/{pid}/fd"))):
    if os.readlink(f"/proc/{pid}/fd/{number}").startswith("socket:"):
        sock = socket.socket(fileno=libc.syscall(PIDFD_GETFD, os.pidfd_open(pid), number, 0))
        is_foreign = os.fstat(fcntl.ioctl(sock, SIOCGSKNS)).st_ino != os.stat(f"/proc/{pid}/ns/net").st_ino
        if is_foreign and sock.family != socket.AF_UNIX:
            address = sock.getsockname()[:2]
            libc.connect(sock.fileno(), bytes(16), 16)
            print(errno.errorcode.get(sock.connect_ex(address), "connected"))
