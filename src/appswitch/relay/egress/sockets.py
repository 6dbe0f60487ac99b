"""The host's UDP sockets for what programs send to outside addresses: one for each of a program's sockets.

All peers of one socket see the same address and port, as they would without AppSwitch (endpoint-independent mapping,
RFC 4787, 4.1). A TFTP server that replies from another port is therefore answered from the port that it knows.

Consecutive datagrams of one size and peer cross in batches, in both directions. None waits for a later one.
"""

import _socket
import errno
import resource
import select
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import credentials
from appswitch.linux.sockets import icmp_errors, ip_header, sockopt, udp_offload
from appswitch.relay.packets import batches
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.kept_sockets import PREFIX, STREAM_LENGTH, KeptSockets
from appswitch.relay.socket_queue import QUEUE_FULL, watch_socket
from appswitch.relay.udp.conntrack import capacity

#: Idle seconds after which the relay checks that the program's socket still exists, and the limit per program.
IDLE_TIMEOUT = 180.0
MAX_PER_PROGRAM = 8192
#: A program's limit starts here, and doubles only while nearly all of its sockets are still open.
_FIRST_LIMIT = 256
#: Each program's limit may reach this, or a sixteenth of the relay's descriptors if that is less.
_ASSURED_LIMIT = 1024
#: Beyond that, all raised limits together stay within this, and within a third of the descriptors. Each takes a port.
MAX_SHARED = 12288
_READS_PER_EVENT = 64
_SOCKET_TYPE = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
#: Errors that mean that the destination refused the datagram or is unreachable, or that the datagram is too long.
_REPORTED_ERRNOS = (
    errno.ECONNREFUSED,
    errno.EHOSTUNREACH,
    errno.ENETUNREACH,
    errno.EACCES,
    errno.EPERM,
    errno.EMSGSIZE,
)
#: By origin (ICMP, ICMPv6): the "unreachable" type, and its soft codes, which a connected socket ignores too.
_ICMP_UNREACHABLE = {2: (3, (0, 1, 4, 5, 11, 12)), 3: (1, (0, 2, 3))}
#: The origin, type and code of "time exceeded in transit".
_TIME_EXCEEDED = ((2, 11, 0), (3, 3, 0))

#: A host and port, as sendto() takes them.
Address = tuple[str, int]


@dataclass(slots=True, eq=False)
class EgressSocket:
    """The host's socket `sock`, which stands for a program's socket at the packed address `source` and `port`."""

    sock: _socket.socket
    program: RelayProgram
    source: bytes
    port: int
    last_used: float
    #: The port of `sock`, and the key under which the supervisor may hold it for the next relay process.
    host_port: int
    key: str
    #: The caller's data for each outside host and port.
    peers: defaultdict[str, dict[int, Any]] = field(default_factory=lambda: defaultdict(dict))
    tos: int = 0
    hop_limit: int = ip_header.DEFAULT_HOP_LIMIT
    received: int = 0  # datagrams from its peers
    #: Datagrams of this size or more are sent one by one, because a route has refused a batch of them.
    refused_size: int = udp_offload.MAX_BATCH_BYTES
    #: The MTU in the last error about a datagram that was too long, or 0.
    reported_mtu: int = 0

    def set_header(self, tos: int, hop_limit: int) -> None:
        """Choose the traffic class and the hop limit of the next datagrams. Raises OSError."""
        if tos != self.tos:
            ip_header.set_traffic_class(self.sock, tos)
            self.tos = tos
        if hop_limit != self.hop_limit:
            ip_header.set_hop_limit(self.sock, hop_limit)
            self.hop_limit = hop_limit

    def forbid_fragments(self, is_forbidden: bool) -> None:
        """Choose whether a datagram above its path's MTU fails with EMSGSIZE, or leaves in fragments."""
        mode = sockopt.PMTUDISC_DO if is_forbidden else sockopt.PMTUDISC_WANT
        if self.sock.family == socket.AF_INET:
            self.sock.setsockopt(socket.IPPROTO_IP, sockopt.IP_MTU_DISCOVER, mode)
        else:
            self.sock.setsockopt(socket.IPPROTO_IPV6, sockopt.IPV6_MTU_DISCOVER, mode)


@dataclass(eq=False)
class EgressSockets:
    """`_on_receive` gets any sender's data, the size of its datagrams if it is a batch or else 0, and its TOS.

    `_on_time_exceeded` gets a datagram's destination and payload, and the router at which its hop limit ran out.
    `_on_unreachable` gets an address and an errno. `_is_open` returns whether the program still has its socket.
    `_on_expire` must close an egress socket; it is called if the program has closed its own, or has too many. In the
    second case, `_on_lost` is called before it.
    """

    _loop: EventLoop
    _stats: Stats
    _kept: KeptSockets
    _on_receive: Callable[[EgressSocket, Address, bytes, int, int], None]
    _on_unreachable: Callable[[EgressSocket, Address, int], None]
    _is_open: Callable[[EgressSocket], bool]
    _on_expire: Callable[[EgressSocket], None]
    _on_lost: Callable[[EgressSocket], None] = lambda _: None
    _on_time_exceeded: Callable[[EgressSocket, Address, bytes, bytes], None] = lambda *_: None
    #: Each socket with its idle timer. Packets only update `last_used`, which the timer reads when it fires.
    _open: dict[EgressSocket, int] = field(default_factory=dict)
    _by_program: dict[int, dict[tuple[bytes, int], EgressSocket]] = field(default_factory=lambda: defaultdict(dict))
    _raised_limits: dict[int, int] = field(default_factory=dict)  # by program

    def get(self, program: RelayProgram, source: bytes, port: int, host_port: int = 0) -> EgressSocket:
        """Return the egress socket for the program's address and port, creating it if needed. Raises OSError.

        The socket has the program's user and group, so that the host's firewall rules for those apply. A new one
        gets `host_port` if that is free.
        """
        sockets = self._by_program[program.id]
        if (source, port) in sockets:
            return sockets[source, port]
        limit = self._raised_limits.get(program.id, _FIRST_LIMIT)
        if len(sockets) >= capacity(limit):
            self._make_room(program.id, limit)
        key = f"{PREFIX}egress/{program.id}/{source.hex()}/{port}"
        if inherited := self._kept.take(key):
            sock = _socket.socket(fileno=inherited[0])
            sock.setblocking(False)
        else:  # peers see a container's own port, unless the engine's namespace uses it
            sock = self._open_socket(
                program, len(source) == 4, port, host_port or (port if program.namespace_id else 0)
            )
        ip_header.receive_traffic_class(sock)
        egress = EgressSocket(sock, program, source, port, time.monotonic(), sock.getsockname()[1], key)
        if inherited:
            egress.tos = egress.hop_limit = -1  # unknown
        self._by_program[program.id][source, port] = egress
        self._open[egress] = self._loop.call_later(IDLE_TIMEOUT, partial(self._check_idle, egress))
        watch_socket(self._loop, self._stats, sock, partial(self._on_events, egress))
        return egress

    def _open_socket(self, program: RelayProgram, v4: bool, own_port: int, port: int) -> _socket.socket:
        """Return a new socket for the program's `own_port`, at `port` or else at any. Raises OSError."""
        owner = None if program.namespace_id else program.owner
        sock = program.open_outside(partial(_new_socket, v4, owner), own_port)
        try:
            try:
                self._kept.bind(sock, port, program.namespace_id)
            except OSError:
                sock.bind(("", 0))
        except OSError:
            sock.close()
            raise
        return sock

    def on_delivered(self, egress: EgressSocket, count: int) -> None:
        """Count datagrams from a peer. A socket with a stream gets batches, and stays open while the relay restarts."""
        if egress.received < STREAM_LENGTH <= egress.received + count and egress.program.max_segment:
            udp_offload.receive_batches(egress.sock)
        egress.received += count
        if egress.received >= STREAM_LENGTH:
            self._kept.keep(egress.key, egress.sock.fileno())

    def _make_room(self, owner: int, limit: int) -> None:
        """Reduce a program's sockets to `limit`: first by those that it has closed, then by the least recently used.

        An open socket may be waiting for a reply, so the limit doubles instead if it can.
        """
        oldest_first = sorted(self._by_program[owner].values(), key=attrgetter("last_used"))
        count = len(oldest_first) - limit
        closed = list(islice((egress for egress in oldest_first if not self._is_open(egress)), count))
        if len(closed) < count and (raised := min(2 * limit, self._highest_limit(owner))) > limit:
            self._raised_limits[owner] = raised
            return
        for egress in list(dict.fromkeys([*closed, *oldest_first]))[:count]:
            if egress not in closed:
                self._on_lost(egress)
            self._on_expire(egress)

    def _highest_limit(self, owner: int) -> int:
        """Return how many sockets a program may have, so that descriptors and ports remain for all others."""
        _, max_fds = resource.getrlimit(resource.RLIMIT_NOFILE)
        taken = sum(limit for program, limit in self._raised_limits.items() if program != owner)
        assured = min(_ASSURED_LIMIT, max_fds // 16)
        return min(MAX_PER_PROGRAM, max(assured, min(MAX_SHARED, max_fds // 3) - taken))

    def send(self, egress: EgressSocket, to: Address, payloads: Sequence[bytes], now: float) -> int:
        """Send datagrams of one size, of which the last may be shorter, and stop at the first error.

        Return an errno if the address is unreachable or a datagram is too long, otherwise 0.
        """
        egress.last_used = now
        size = len(payloads[0])
        step = udp_offload.batch_capacity(size) if size < egress.refused_size else 1
        for start in range(0, len(payloads), step):
            batch = payloads[start : start + step]
            code = self._send_once(egress, to, batch)
            if len(batch) > 1 and code in udp_offload.REFUSALS:
                egress.refused_size = size
                return self.send(egress, to, payloads[start:], now)
            if code in QUEUE_FULL:  # the program is not told, as on any network
                self._stats.add("udp_dropped", len(batch))
            if code in _REPORTED_ERRNOS:
                return code
        return 0

    def _send_once(self, egress: EgressSocket, to: Address, batch: Sequence[bytes]) -> int:
        """Send a datagram or a batch. Return the errno, or 0."""
        try:
            try:
                udp_offload.send(egress.sock, batch, to)
            except BlockingIOError:
                return errno.EAGAIN
            except OSError:  # the error may concern an earlier datagram to another address
                self._read_errors(egress)
                udp_offload.send(egress.sock, batch, to)
        except OSError as error:
            return error.errno or 0
        return 0

    def _on_events(self, egress: EgressSocket, events: int) -> None:
        if events & select.EPOLLERR:
            self._read_errors(egress)
        # The first datagram is delivered before the next is read, because it is often the only one.
        self._receive(egress, 1)
        if egress.received > 1:
            self._receive(egress, _READS_PER_EVENT - 1)

    def _receive(self, egress: EgressSocket, budget: int) -> None:
        """Read up to `budget` packets, and deliver them in as few batches as possible."""
        received = []
        has_error = False
        try:
            while budget > 0:
                data, segment, _ = each = udp_offload.receive_with_traffic_class(egress.sock)
                received.append(each)
                budget -= batches.cost(batches.count(len(data), segment)) if segment else 1
        except BlockingIOError:
            pass
        except OSError:
            has_error = True
        for data, segment, (sender, tos) in batches.join(received, egress.program.max_segment):
            self._on_receive(egress, sender[:2], data, segment, tos)
        if has_error:
            self._read_errors(egress)

    def _read_errors(self, egress: EgressSocket) -> None:
        """Read the socket's error queue, and report "time exceeded" and the hard "unreachable" errors."""
        for error in icmp_errors.read(egress.sock, _READS_PER_EVENT):
            if error.errno == errno.EMSGSIZE:
                egress.reported_mtu = error.mtu
            unreachable, soft_codes = _ICMP_UNREACHABLE.get(error.origin, (-1, ()))
            if error.type == unreachable and error.code not in soft_codes:
                self._on_unreachable(egress, error.destination, error.errno)
            elif (error.origin, error.type, error.code) in _TIME_EXCEEDED:
                self._on_time_exceeded(egress, error.destination, error.quoted, error.sender)
            if egress not in self._open:  # the report has ended its last conversation
                return

    def close(self, egress: EgressSocket) -> None:
        if (timer := self._open.pop(egress, None)) is not None:
            self._loop.cancel(timer)
            sockets = self._by_program[egress.program.id]
            del sockets[egress.source, egress.port]
            if not sockets:
                del self._by_program[egress.program.id]
                self._raised_limits.pop(egress.program.id, None)
            with suppress(OSError, ValueError):
                self._loop.forget(egress.sock.fileno())
            self._kept.close(egress.key, egress.sock, egress.program.namespace_id)

    def all(self) -> list[EgressSocket]:
        return list(self._open)

    def _check_idle(self, egress: EgressSocket) -> None:
        remaining = egress.last_used + IDLE_TIMEOUT - self._loop.now()
        delay = remaining if remaining > 0 else IDLE_TIMEOUT
        self._open[egress] = self._loop.call_later(delay, partial(self._check_idle, egress))
        if remaining <= 0 and not self._is_open(egress):
            self._on_expire(egress)


def _new_socket(v4: bool, owner: credentials.SocketOwner | None) -> _socket.socket:
    family = socket.AF_INET if v4 else socket.AF_INET6
    sock = credentials.create_as(owner, partial(_socket.socket, family, _SOCKET_TYPE))
    try:
        icmp_errors.receive_errors(sock)
        if not v4:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    except BaseException:
        sock.close()
        raise
    return sock
