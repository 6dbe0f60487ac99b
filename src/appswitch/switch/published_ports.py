"""Binds the host ports that a program publishes when it starts, so that a conflict is reported then.

A *place* is one host address and port. A port of `--expose` is bound without listening: nothing answers until a worker
listens for the service, but no other process can take it. All programs that publish the same port of one service share
one socket with their workers and the supervisor, so its queue outlives a worker.

A port of `--open` (`by_host`: the HTTP Host header picks the service) is shared by all programs that open it, and
listens for as long as any of them runs.

The supervisor and the keeper hold only wrappers of these sockets (`linux.sockets.wrapped`). A user who kills the
processes that have a port thus hits only workers, which are replaced.

Each published port counts as up to two of the descriptors that the switch's user has in flight (unix(7)).
"""

import contextlib
import errno
import os
import re
import select
import socket
from collections.abc import Container, Iterable

from appswitch.linux.sockets import fin_filter, ports, wrapped
from appswitch.model.apps import app_tags, forwarding
from appswitch.model.apps.focus import FocusState
from appswitch.model.apps.opening import Opening, Url
from appswitch.model.apps.url_names import UrlNames
from appswitch.model.identity import Refusal
from appswitch.model.options import publication
from appswitch.model.options.exposure import LISTEN_WARNING_DELAY, Exposure, PublishedSocket, unserved_port_warning
from appswitch.model.service import TCP, Service
from appswitch.peer.listening import BACKLOG
from appswitch.switch.registry import ProgramEntry
from appswitch.table.cluster import gateways
from appswitch.table.store import Table

#: Seconds after which a listener that is not forwarded counts as a problem.
_FORWARDING_DELAY = 1.0


class _PortInUse(Refusal):
    """Raised when a process outside this switch has the port."""


def _has_optional_ports(entry: ProgramEntry) -> bool:
    return app_tags.OPTIONAL_PORTS in dict(entry.identity.tags)


def conflicting_programs(entry: ProgramEntry, entries: Iterable[ProgramEntry]) -> list[ProgramEntry]:
    wanted = [place for places in _wanted(entry) for place in places]
    others = (other for other in entries if other is not entry)
    return [other for other in others if any(place.overlaps(taken) for place in wanted for taken in other.places)]


def _wanted(entry: ProgramEntry, without: Container[Exposure] = ()) -> list[list[PublishedSocket]]:
    """Return the addresses that each `--expose` and `--open` option of a program needs."""
    exposed = [item.places() for item in entry.options.expose if item not in without]
    return exposed + [item.places() for item in entry.options.open]


def missing_exposures(entry: ProgramEntry) -> list[Exposure]:
    """Return the ports of `--expose` that a program runs without."""
    return [item for item in entry.options.expose if item.places()[0] not in entry.places]


def withheld(entry: ProgramEntry, focus: FocusState, entries: Iterable[ProgramEntry]) -> dict[Exposure, str]:
    """Return the ports of `--expose` that a program leaves to other copies of applications, each with a warning."""
    if (key := entry.copy) is None:
        return {}
    entries, warnings = list(entries), {}
    for item in missing_exposures(entry):
        rival, holder = focus.rival(key, item.places()), other_copy_at(entry, item.places(), entries)
        start = f"port {item.host_port} of this host"
        if holder and (holder.identity.uid != key[0] or _opens_any(holder, item.places())):
            warnings[item] = f"{start} is taken by {holder.identity.label}: this copy gets it when that one stops"
        elif name := rival.name if rival else holder and holder.identity.name:
            warnings[item] = f"{start} leads to {name}: `appswitch app focus` moves it to this copy"
    return warnings


def missing_port_warnings(entry: ProgramEntry, focus: FocusState, entries: Iterable[ProgramEntry]) -> list[str]:
    """Return a warning for each port of the host that a running part of an application lacks."""
    warnings = {item.host_port: text for item, text in withheld(entry, focus, entries).items()}
    if _has_optional_ports(entry):
        for port in (item.host_port for item in entry.declared_ports if item.places()[0] not in entry.places):
            text = f"port {port} of this host is in use: outside the private network, it leads to another program"
            warnings.setdefault(port, text)
    return list(warnings.values())


def other_copy_at(
    entry: ProgramEntry, places: list[PublishedSocket], entries: Iterable[ProgramEntry]
) -> ProgramEntry | None:
    """For a program of an application, return one of another running application that holds one of these places."""
    others = (other for other in entries if entry.copy and other.copy not in (None, entry.copy))
    return next((other for other in others if _has_any(other, places)), None)


def _has_any(entry: ProgramEntry, places: list[PublishedSocket]) -> bool:
    return any(place.overlaps(taken) for place in places for taken in entry.places)


def _opens_any(entry: ProgramEntry, places: list[PublishedSocket]) -> bool:
    return any(place.overlaps(own) for item in entry.options.open for own in item.places() for place in places)


def why_unavailable(entry: ProgramEntry, places: list[PublishedSocket], entries: Iterable[ProgramEntry] | None) -> str:
    """Explain briefly why `add` has refused these places. Without `entries`, no other program is named."""
    if entry.identity.uid != 0 and places[0].host_port < ports.first_unprivileged():
        return "it requires root"
    if entries is None:
        return "it is in use there"
    holder = next((other for other in entries if _has_any(other, places)), None)
    return f"it is taken by {holder.identity.label if holder else 'another program of this host'}"


def leading_to(
    entry: ProgramEntry | None, row: Service, rows: Iterable[Service], names: UrlNames
) -> list[PublishedSocket | Url]:
    """Return the host addresses and URLs that lead to one of a program's listeners. `rows` includes its others."""
    if entry is None or not entry.places or row.remote or row.proto != TCP:
        return []
    listeners = [row]
    if row.own_only:  # it is private to its virtual IP, so another listener may take precedence
        listeners += [item for item in rows if item.program == row.program and item.proto == TCP and not item.remote]
    name = entry.identity.name or ""
    opened = [item for item in entry.options.open if item.is_for(row) and item.places()[0] in entry.places]
    return [
        *(place for place in entry.places if row in place.select(listeners)),
        *(place for place in entry.forwarded_places if Opening(place.host_port, place.host_port).is_for(row)),
        *(Url(names.host_of(name), item.host_port) for item in opened if name in names),
    ]


def wants_forwarding(entry: ProgramEntry, row: Service) -> bool:
    """Return whether `--forward` applies to a program's listener. It does not if that is exposed at the same port."""
    is_exposed = any(item.host_port == item.port == row.port for item in entry.options.expose)
    return entry.options.forward and not is_exposed and Opening(row.port, row.port).is_for(row)


def gateway_warnings(at: tuple[str, ...], table_path: str) -> list[str]:
    """Return a warning for each gateway in --at that is not up, because its name may be mistyped."""
    if not at:
        return []
    with contextlib.closing(Table(table_path, readonly=True)) as table:
        up = [gateway.host for gateway in gateways.gateways(table.records, table.own_name()) if gateway.ingress]
    missing = [name for name in at if name not in up and not (up and name == publication.ALL)]
    return [
        f"--at {name}: no such gateway is up (see `appswitch members`); it publishes when it is" for name in missing
    ]


def has_exited(entry: ProgramEntry) -> bool:
    """Return whether the program's last process has exited, even if the supervisor has not noticed yet."""
    if not entry.attached:
        return False
    poll = select.poll()
    poll.register(entry.listener, 0)  # its seccomp listener then reports a hang-up
    return bool(poll.poll(0))


def problem(entry: ProgramEntry, rows: Iterable[Service], now: float) -> str | None:
    """Return a message if a program still does not listen on a published port some time after its start, or None."""
    # A part of an application gets its ports of `--expose` when they are free, or with the focus.
    needs_ports = entry.options.open or (entry.options.expose and not entry.copy)
    if needs_ports and not entry.places and not _has_optional_ports(entry):
        return "its published ports were not available when this switch adopted it: free them, and restart it"
    own_rows = [row for row in rows if row.program == entry.number]
    for row in own_rows:
        is_due = wants_forwarding(entry, row) and now - row.since > _FORWARDING_DELAY
        if is_due and Opening(row.port, row.port).places()[0] not in entry.places:
            return forwarding.notice(row.port, "it is taken or requires root")
    if now - entry.since < LISTEN_WARNING_DELAY:
        return None
    for port in entry.options.publish:
        if not any((row.port, row.proto) == (port.inner, port.proto) for row in own_rows):
            return f"nothing answers at port {port.name} of the gateways: it does not listen on its port {port.inner}"
    return unserved_port_warning(entry.options.expose, own_rows)


def reserve(entry: ProgramEntry, entries: Iterable[ProgramEntry], uid: int, without: Container[Exposure] = ()) -> None:
    """Reserve its ports for the user `uid`, in `places` and `fds["ports"]`. Raises Refusal, and then reserves none."""
    entries = list(entries)
    entry.fds["ports"] = []
    try:
        for places in _wanted(entry, without):
            add_or_skip(entry, places, entries, uid)
    except Refusal:
        for fd in release(entry, entries):
            os.close(fd)
        raise


def add(entry: ProgramEntry, places: list[PublishedSocket], entries: Iterable[ProgramEntry], uid: int) -> None:
    """Like `reserve`, for one option's addresses. A second one is IPv6, which the host may lack."""
    others, earlier_count = [other for other in entries if other is not entry], len(entry.places)
    try:
        for index, place in enumerate(places):
            if place.by_host:
                _check_privilege(place, uid)  # sharing a port must not bypass this check
            if (fd := _shared(place, entry, others)) is None:
                fd = _bind(place, uid, optional=index > 0)
            if fd is not None:
                entry.fds.setdefault("ports", []).append(fd)
                entry.places.append(place)
    except Refusal as refusal:
        for fd in release(entry, others, keep=earlier_count):
            os.close(fd)
        if entry.copy:
            raise type(refusal)(_with_file_keys(str(refusal))) from None
        raise


def add_or_skip(entry: ProgramEntry, places: list[PublishedSocket], entries: Iterable[ProgramEntry], uid: int) -> None:
    """Like `add`, but skip an optional port that is in use. The switch's programs need no socket to reach its URL."""
    try:
        add(entry, places, entries, uid)
    except _PortInUse:
        if not _has_optional_ports(entry):
            raise


def _with_file_keys(message: str) -> str:
    """Reword a message for a part of an application, whose options are keys of app.toml and not flags."""
    return re.sub(r"--(open|expose)\b", r"`\1`", re.sub(r"--(open|expose) (\w+:\w+)", r'\1 = "\2"', message))


def release(entry: ProgramEntry, entries: Iterable[ProgramEntry], keep: int = 0) -> list[int]:
    """Release all but the first `keep` ports, shutting down those no one else has. Return the descriptors to close."""
    still_published = {place for other in entries if other is not entry for place in other.places}
    fds = entry.fds.pop("ports", [])
    if keep:
        entry.fds["ports"], fds = fds[:keep], fds[keep:]
    for place, fd in zip(entry.places[keep:], fds, strict=True):
        if place not in still_published:
            shut_down(fd)
    entry.places = entry.places[:keep]
    return fds


def shut_down(wrapper: int) -> None:
    """Free a socket's port. A worker may hold the socket a moment longer, which must not block the next bind()."""
    with contextlib.suppress(OSError), socket.socket(fileno=wrapped.copy_socket(wrapper)) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.shutdown(socket.SHUT_RDWR)  # this fails if it is not listening


def bind_all(places: list[PublishedSocket], uid: int) -> dict[PublishedSocket, int]:
    """Like `add`, but for no program. Return the wrappers of the sockets. Raises Refusal, and then binds none."""
    sockets = {}
    with contextlib.ExitStack() as undo:
        for index, place in enumerate(places):
            if (fd := _bind(place, uid, optional=index > 0)) is not None:
                undo.callback(os.close, fd)
                sockets[place] = fd
        undo.pop_all()
    return sockets


def release_some(entry: ProgramEntry, places: Container[PublishedSocket], entries: Iterable[ProgramEntry]) -> list[int]:
    """Like `release`, for the given places."""
    kept_first = sorted(zip(entry.places, entry.fds["ports"], strict=True), key=lambda pair: pair[0] in places)
    entry.places, entry.fds["ports"] = [place for place, _ in kept_first], [fd for _, fd in kept_first]
    return release(entry, entries, keep=sum(place not in places for place in entry.places))


def _shared(place: PublishedSocket, entry: ProgramEntry, others: list[ProgramEntry]) -> int | None:
    """Return a copy of another instance's socket for this port, or None. Raises Refusal if another service has it."""
    for other in others:
        for taken, fd in zip(other.places, other.fds.get("ports", ()), strict=True):
            if taken.overlaps(place):
                if taken == place and (place.by_host or other.identity.vip == entry.identity.vip):
                    return os.dup(fd)
                raise _conflict_error(place, taken, other)
    for taken in entry.places:
        if taken.overlaps(place):
            options = "--open and --expose take" if place.by_host or taken.by_host else "--expose takes"
            raise Refusal(f"{options} port {place.host_port} of this host twice: give each port of the host once")
    return None


def _conflict_error(place: PublishedSocket, taken: PublishedSocket, other: ProgramEntry) -> Refusal:
    holder = f"{other.identity.label} (program {other.number}, at {taken})"
    use = f"opened with --open, by {holder}" if taken.by_host else f"published, for port {taken.port} of {holder}"
    if taken in other.forwarded_places and other.options.forward:
        return Refusal(
            f"port {place.host_port} of this host is forwarded to {other.identity.label} (program {other.number}): "
            "choose another, or stop that program"
        )
    if taken in other.forwarded_places:
        return Refusal(
            f"port {place.host_port} of this host is forwarded to {other.identity.label}: choose another, or end "
            f"that with `appswitch app focus --no-forward {other.identity.name}`"
        )
    remedy = "choose another with --open HOSTPORT:PORT" if place.by_host else "choose another"
    return Refusal(f"port {place.host_port} of this host is already {use}: {remedy}, or stop that program")


def _check_privilege(place: PublishedSocket, uid: int) -> None:
    if uid not in (0, os.geteuid()) and place.host_port < ports.first_unprivileged():
        raise _privilege_error(place)


def _bind(place: PublishedSocket, uid: int, *, optional: bool) -> int | None:
    """Return a bound socket's wrapper, or None if it is `optional` and the host lacks the address. Raises Refusal."""
    _check_privilege(place, uid)
    family = socket.AF_INET6 if ":" in place.address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC) as sock:
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            # Ignore connections that an earlier program left behind.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((place.address, place.host_port))
            if place.by_host:
                fin_filter.attach(sock.fileno())
                sock.listen(BACKLOG)
            else:  # keep other sockets off the port while nothing listens
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
            wrapped.wrap(sock.fileno())
            return sock.detach()
    except OSError as error:
        if optional and error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return None
        raise _bind_error(place, error) from None


def _bind_error(place: PublishedSocket, error: OSError) -> Refusal:
    if error.errno in (errno.EACCES, errno.EPERM):
        return _privilege_error(place)
    if error.errno == errno.EADDRINUSE:
        remedy = "choose another with --open HOSTPORT:PORT" if place.by_host else "publish another one with --expose"
        return _PortInUse(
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


def _privilege_error(place: PublishedSocket) -> Refusal:
    first = ports.first_unprivileged()
    option, port = ("--open", place.host_port) if place.by_host else ("--expose", place.port)
    return Refusal(
        f"port {place.host_port} of this host requires root: publish one from {first} up, such as {option} "
        f"{max(first, 8000 + port % 1000)}:{port}, or, as root, set net.ipv4.ip_unprivileged_port_start"
    )
