"""What a worker and a tracer exchange. Tracers outlive upgrades, so all of this is stable.

Their link is a SOCK_SEQPACKET socket pair that stands where a seccomp listener would. The tracer sends a `CALL` for
each trapped call, and a worker sends `REQUEST`s, which are carried out in order.
"""

import struct

#: The fields of `linux.seccomp.Call`, and the serial number of the last request that has got its `RESULT`.
CALL = struct.Struct("=QIIiIQ6QQ")
#: Kind, call id, serial number, value, close-on-exec.
REQUEST = struct.Struct("=IQQq?")
#: The request's serial number, and a descriptor number or a negative errno.
RESULT = struct.Struct("=Qq")

#: A worker's first request. It carries a socket for `RESULT`s and a file of `SLOTS`. All open calls are sent again.
HELLO = 0
#: The call returns `value`, or the kernel executes it.
ANSWER, PROCEED = 1, 2
#: These carry a descriptor, and get a `RESULT`. REPLACE puts it at the number `value`; HAND_OVER answers with it.
REPLACE, HAND_OVER = 3, 4
#: The worker has not waited for the result of the request with this serial number. If it has failed, so must the call.
UNAWAITED = 5
#: Send this call again.
RESEND = 6

#: 64-bit words of shared memory. The word at `id % SLOTS` holds a call's id for as long as its thread waits.
SLOTS = 1 << 16
