"""The binary protocol between a worker and a *tracer*, which traps a program's system calls with ptrace.

They share a SOCK_SEQPACKET socket pair in place of a seccomp listener. The tracer sends a `CALL` for each trapped call,
and executes the worker's `REQUEST`s in order. Tracers outlive upgrades, so this format must not change.
"""

import struct

#: The fields of `linux.syscalls.seccomp.Call`, and the serial number of the last request whose `RESULT` was sent.
CALL = struct.Struct("=QIIiIQ6QQ")
#: The kind (HELLO to RESEND below), call ID, serial number, value, and close-on-exec flag.
REQUEST = struct.Struct("=IQQq?")
#: The request's serial number, and a descriptor number or a negative errno.
RESULT = struct.Struct("=Qq")

#: A worker's first request, with a socket for `RESULT`s and the file of `SLOTS`. The tracer resends unanswered calls.
HELLO = 0
#: ANSWER makes the call return `value`. PROCEED lets the kernel execute it.
ANSWER, PROCEED = 1, 2
#: Both install a descriptor and get a `RESULT`. REPLACE puts it at number `value`; HAND_OVER makes the call return it.
REPLACE, HAND_OVER = 3, 4
#: With this `value`, HAND_OVER waits for an ANSWER, so that the worker can close its copy.
AWAIT_ANSWER = 1
#: The worker did not wait for the result of the request with this serial number. If that failed, the call must fail.
UNAWAITED = 5
#: UNAWAITED with this serial number, which no installation has, means that the call has begun to wait for an event.
WAITING_SERIAL = 0
#: Asks the tracer to send this `CALL` again.
RESEND = 6

#: 64-bit words of shared memory. The word at `id % SLOTS` holds a call's id for as long as its thread waits. Further
#: waiting calls fail with ENOBUFS.
SLOTS = 1 << 16
