"""Defines the leases by which a host may refuse a port without asking another host each time, and their messages.

A *refusal lease* is one host's promise to another that a port stays closed for `DURATION`, unless it withdraws the
lease first. The holder counts that time from its request, and the granting host from the request's arrival, so the
holder's time always ends first. A message is the payload of an ASK between relays.

Renewing the lease costs two packets for each host every 1.5 seconds, however often the clients try.

There are no leases for UDP ports from 32768 to 60999, because the kernel can give such a port to a socket without a
bind(). Without a lease, each attempt asks again.

Before a switch refuses a connect or a datagram, it asks the name's other hosts whether the port has just opened there.
Those hosts grant a lease if clients keep trying one port, as a StatsD client without a server does. A `listen()` on
that port waits until the leases are withdrawn or have expired.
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
