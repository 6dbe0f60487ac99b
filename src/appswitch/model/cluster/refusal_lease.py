"""Defines the leases by which a host may refuse a port without asking another host each time, and their messages.

Before a switch refuses a connect or a datagram, it asks the name's other hosts whether the port has just opened there.
That is costly if clients keep trying one port, as a StatsD client without a server does. So those hosts grant a
*refusal lease*: a promise that the port stays closed for `DURATION`, unless the granting host withdraws the lease
first. A message is the payload of an ASK between relays.

For example, a client on host A tries port 9000 of `web` ten times a second. `web` runs on host B, and does not listen.

1. A finds no row for the port, so its relay asks B at each attempt. B has no listener, and the client is refused.
2. With the third query, A also sends REQUEST (`relay/other_hosts/received_leases.py`).
3. B notes the lease's expiry in a file that its workers read, checks that the port is still closed, and sends GRANT
   (`granted_leases.py` beside it).
4. A now refuses the client without asking. It counts the 2 seconds from its request, and B counts them from the
   request's arrival, so A's time always ends first. A renews the lease every 1.5 seconds, which costs two packets.
5. `web` calls listen() on port 9000. Its worker finds the expiry in that file, and parks the call
   (`trap/other_hosts/lease_barrier.py`). B's relay sends WITHDRAW.
6. A drops the lease, and confirms with RELEASE. Only then does listen() return, so the client's next attempt asks B
   again or finds the new row. If A does not answer, listen() returns when the lease has expired.

There are no leases for UDP ports from 32768 to 60999, because the kernel can give such a port to a socket without a
bind(). Without a lease, each attempt asks again.
"""

import struct
from enum import IntEnum
from typing import NamedTuple

from appswitch.model.service import TCP, UDP

#: Seconds for which a lease is valid. A program that opens the port waits this long at most.
DURATION = 2.0
#: The payloads of other queries begin with a number that is never this large.
MARKER = b"\xfflease"
_FIELDS = struct.Struct("!BQ16sHB16s")


class ServicePort(NamedTuple):
    """A TCP or UDP port of a virtual IP."""

    vip: bytes
    port: int
    proto: int


class LeaseStep(IntEnum):
    """The holder sends REQUEST, and confirms a withdrawal with RELEASE. A request that is declined gets no answer."""

    REQUEST = 1
    GRANT = 2
    WITHDRAW = 3
    RELEASE = 4


class LeaseMessage(NamedTuple):
    """A step of the lease that was requested with `number`.

    For TCP, `address` is what the clients connect to, because a port may be open at 127.0.0.1 and closed at ::1. For
    UDP it is zero, and the lease covers all addresses.
    """

    step: LeaseStep
    number: int
    port: ServicePort
    address: bytes


def encode(message: LeaseMessage) -> bytes:
    return MARKER + _FIELDS.pack(message.step, message.number, *message.port, message.address)


def decode(payload: bytes) -> LeaseMessage | None:
    """Return the message in a payload that begins with `MARKER`, or None if it is malformed."""
    if len(payload) != len(MARKER) + _FIELDS.size:
        return None
    step, number, vip, port, proto, address = _FIELDS.unpack_from(payload, len(MARKER))
    if not LeaseStep.REQUEST <= step <= LeaseStep.RELEASE or proto not in (TCP, UDP):
        return None
    return LeaseMessage(LeaseStep(step), number, ServicePort(vip, port, proto), address)
