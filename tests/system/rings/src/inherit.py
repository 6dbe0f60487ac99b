"""`inherit.py descriptor|registered CMD...` executes CMD with an unrestricted ring, held in that way."""

import os
import struct
import sys

from ring import REGISTER, RING_FDS, Ring, memory, system_call

ring = Ring()
if sys.argv[1] == "descriptor":
    os.dup2(ring.fd, 77)
else:
    system_call(REGISTER, ring.fd, RING_FDS, memory(struct.pack("IIQ", 0, 0, ring.fd)), 1)
os.execv(sys.argv[2], sys.argv[2:])
