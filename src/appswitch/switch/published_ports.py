"""Ports of this host that programs publish: taken when a program starts, so that a clash is known then.

A port is bound here and not listened to: until a worker does that, because the service listens, nothing answers at it,
and yet nobody else can have it. The one socket is shared by all programs that publish the same port of one service, by
their workers and the supervisor; so what waits in its queue outlives a worker.

A port of `--open` is shared by all programs that open it, and listens for as long as one of them has it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
from collections.abc import Iterable, Iterator

from appswitch.linux import ports
from appswitch.model.exposure import PATIENCE, Place, unanswered
from appswitch.model.identity import Refusal
from appswitch.model.opening import Url
from appswitch.model.service import TCP, Service
from appswitch.switch.registry import Entry

_BACKLOG = 1024


def rivals(entry: Entry, entries: Iterable[Entry]) -> list[Entry]:
    """The other programs that have ports which this one wants."""
    wanted = [place for places in _wanted(entry) for place in places]
    return [
        other
        for other in entries
        if other is not entry and any(place.overlaps(taken) for place in wanted for taken in other.places)
    ]


def _wanted(entry: Entry) -> list[list[Place]]:
    """The places of each of its options."""
    return [each.places() for each in entry.options.expose] + [each.places() for each in entry.options.open]


def leading_to(entry: Entry | None, row: Service, rows: Iterable[Service]) -> list[Place | Url]:
    """Where this host serves one of the entry's listeners. `rows` includes its other listeners."""
    if entry is None or not entry.places or row.remote or row.proto != TCP:
        return []
    own = [row]
    if row.own_only:  # another listener may take precedence
        own += [each for each in rows if each.program == row.program and each.proto == TCP and not each.remote]
    opened = [each for each in entry.options.open if each.is_for(row) and each.places()[0] in entry.places]
    return [
        *(place for place in entry.places if row in place.select(own)),
        *(Url(entry.identity.name or "", each.host_port) for each in opened),
    ]


def has_ended(entry: Entry) -> bool:
    """Has the program's last process ended, whether that was heard of or not?"""
    if not entry.attached:
        return False
    poll = select.poll()
    poll.register(entry.listener, 0)
    return bool(poll.poll(0))


def problem(entry: Entry, rows: Iterable[Service], now: float) -> str | None:
    """What is wrong when a program, some time after its start, does not listen on a port that it publishes."""
    if (entry.options.expose or entry.options.open) and not entry.places:
        return "its published ports were not available when this switch adopted it: free them, and restart it"
    if now - entry.since < PATIENCE:
        return None
    its = [row for row in rows if row.program == entry.number]
    for port in entry.options.publish:
        if not any((row.port, row.proto) == (port.inner, port.proto) for row in its):
            return f"nothing answers at port {port.name} of the gateways: it does not listen on its port {port.inner}"
    return unanswered(entry.options.expose, its)


def take(entry: Entry, entries: Iterable[Entry], uid: int) -> None:
    """Have the ports that the entry wants in `places` and `fds["ports"]`; Refusal, and none is taken.

    `uid`: who asks for them; root may for others.
    """
    entries = list(entries)
    entry.fds["ports"] = []
    try:
        for places in _wanted(entry):
            add(entry, places, entries, uid)
    except Refusal:
        for fd in release(entry, entries):
            os.close(fd)
        raise


def add(entry: Entry, places: list[Place], entries: Iterable[Entry], uid: int) -> None:
    """As `take`, for the places of one option. Of two, the second is IPv6, which the host may lack."""
    others, before = [other for other in entries if other is not entry], len(entry.places)
    try:
        for index, place in enumerate(places):
            if place.by_host:
                _check_privilege(place, uid)  # sharing is no way around it
            fd = _shared(place, entry, others)
            if fd is None:
                fd = _bind(place, uid, optional=index > 0)
            if fd is not None:
                entry.fds.setdefault("ports", []).append(fd)
                entry.places.append(place)
    except Refusal:
        for fd in release(entry, others, keep=before):
            os.close(fd)
        raise


def release(entry: Entry, entries: Iterable[Entry], keep: int = 0) -> list[int]:
    """Give up the entry's ports after the first `keep`; returns the descriptors to close.

    What nobody else publishes is closed for all.
    """
    left = {place for other in entries if other is not entry for place in other.places}
    fds = entry.fds.pop("ports", [])
    if keep:
        entry.fds["ports"], fds = fds[:keep], fds[keep:]
    for place, fd in zip(entry.places[keep:], fds, strict=True):
        if place not in left:
            with socket.socket(fileno=os.dup(fd)) as sock, contextlib.suppress(OSError):  # it does not listen
                # a worker may have it for a moment more, which must not be in the way of whoever comes next
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.shutdown(socket.SHUT_RDWR)
    entry.places = entry.places[:keep]
    return fds


def _shared(place: Place, entry: Entry, others: list[Entry]) -> int | None:
    """A copy of the socket of another instance of the same service; Refusal when the port is another service's."""
    for other, taken, fd in _taken(others):
        if taken.overlaps(place):
            if taken == place and (place.by_host or other.identity.vip == entry.identity.vip):
                return os.dup(fd)
            raise _clash(place, taken, other)
    for taken in entry.places:
        if taken.overlaps(place):
            options = "--open and --expose take" if place.by_host or taken.by_host else "--expose takes"
            raise Refusal(f"{options} port {place.host_port} of this host twice: give each port of the host once")
    return None


def _clash(place: Place, taken: Place, other: Entry) -> Refusal:
    holder = f"{other.identity.label} (program {other.number}, at {taken})"
    use = f"opened with --open, by {holder}" if taken.by_host else f"published, for port {taken.port} of {holder}"
    remedy = "choose another with --open HOSTPORT:PORT" if place.by_host else "choose another"
    return Refusal(f"port {place.host_port} of this host is already {use}: {remedy}, or stop that program")


def _taken(entries: Iterable[Entry]) -> Iterator[tuple[Entry, Place, int]]:
    for entry in entries:
        for place, fd in zip(entry.places, entry.fds.get("ports", ()), strict=True):
            yield entry, place, fd


def _check_privilege(place: Place, uid: int) -> None:
    first = ports.first_unprivileged()
    if uid not in (0, os.geteuid()) and place.host_port < first:
        raise _privileged(place, first)


def _bind(place: Place, uid: int, *, optional: bool) -> int | None:
    """A bound socket; None when it is `optional` and this host has no such addresses. Refusal."""
    _check_privilege(place, uid)
    family = socket.AF_INET6 if ":" in place.address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC) as sock:
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            # connections that an earlier program left behind do not count
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((place.address, place.host_port))
            if place.by_host:
                sock.listen(_BACKLOG)
            else:  # nor is anybody else let in while nothing listens
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
            return sock.detach()
    except OSError as error:
        if optional and error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return None
        raise _refusal(place, error, ports.first_unprivileged()) from None


def _refusal(place: Place, error: OSError, first: int) -> Refusal:
    if error.errno in (errno.EACCES, errno.EPERM):
        return _privileged(place, first)
    if error.errno == errno.EADDRINUSE:
        remedy = "choose another with --open HOSTPORT:PORT" if place.by_host else "publish another one with --expose"
        return Refusal(
            f"port {place.host_port} of this host ({place}) is in use: {remedy}, or stop "
            f"what listens there (`ss -ltnp sport = :{place.host_port}` shows it)"
        )
    if error.errno == errno.EADDRNOTAVAIL and place.by_host:
        return Refusal(f"--open needs the address {place.address}, which this host lacks: run `ip link set lo up`")
    if error.errno == errno.EADDRNOTAVAIL:
        return Refusal(
            f"this host has no address {place.address}: give --expose one that `ip address` shows, or leave it out"
        )
    return Refusal(f"port {place.host_port} of this host cannot be opened at {place}: {error.strerror or error}")


def _privileged(place: Place, first: int) -> Refusal:
    option, port = ("--open", place.host_port) if place.by_host else ("--expose", place.port)
    return Refusal(
        f"port {place.host_port} of this host requires root: publish one from {first} up, such as {option} "
        f"{max(first, 8000 + port % 1000)}:{port}, or, as root, set "
        "net.ipv4.ip_unprivileged_port_start"
    )
