"""Sends 6,000 queries for the zone dead.test without awaiting their answers, and then looks up the name in argv[1].

Prints its address, and whether any of the 6,000 had its answer by then.
"""

import select
import socket
import struct
import sys

sock = socket.socket(type=socket.SOCK_DGRAM)
sock.connect(("100.64.0.53", 53))
for number in range(6000):
    sock.send(struct.pack("!6H", number, 0x100, 1, 0, 0, 0) + b"\5h%04d\4dead\4test\0\0\1\0\1" % number)
    if number % 50 == 0:
        socket.gethostbyname("any.localhost")  # returns when the relay has caught up
print(socket.gethostbyname(sys.argv[1]), bool(select.select([sock], [], [], 0)[0]))
