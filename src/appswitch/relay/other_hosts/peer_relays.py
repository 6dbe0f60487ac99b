"""The UDP socket through which this process exchanges authenticated datagrams with the relays of other hosts.

The relay and the gateway each have one. A process has a random epoch (or incarnation), which others put into each
datagram for it, so that datagrams for an earlier epoch cannot be replayed. `peer.header.datagram` defines the format.
The supervisor holds the socket, the epoch and the replay windows for the next process, so other hosts notice no
restart.
"""

import logging
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from appswitch.dns.forward import Stats
from appswitch.linux import features
from appswitch.linux.events.event_loop import EventCallback, EventLoop
from appswitch.linux.sockets import udp_offload
from appswitch.linux.sockets.ports import bind_in
from appswitch.linux.sockets.sockopt import IP_MTU_DISCOVER, IPV6_MTU_DISCOVER, PMTUDISC_DO, PMTUDISC_DONT
from appswitch.model.address import ANY
from appswitch.model.cluster.node import LocalNode
from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.secure import tunnel
from appswitch.model.service import PeerEndpoint
from appswitch.peer.header import datagram
from appswitch.peer.header.batches import BatchVerifier, encode_batch
from appswitch.peer.header.datagram import Datagram, DatagramCounters
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.parts import PartReassembler, split
from appswitch.peer.header.refused import HeaderRefused, Unauthenticated
from appswitch.peer.header.window import Windows
from appswitch.peer.listening import PersistentWindows
from appswitch.peer.source_check import check_source
from appswitch.relay.other_hosts import path_limits
from appswitch.relay.other_hosts.path_limits import SAFE_SIZE, PathLimit, PathLimits
from appswitch.relay.recovery.kept_sockets import PREFIX, KeptSockets
from appswitch.relay.socket_queue import count_send_error, watch_socket
from appswitch.table.store import Table

#: How many datagrams are read before the event loop serves this host's programs again.
_READS_PER_EVENT = 64
_ANY_PATH = PathLimit(SAFE_SIZE, SAFE_SIZE, 0.0)
_KEY = f"{PREFIX}peers"

log = logging.getLogger("appswitch.relay")


@dataclass(slots=True)
class RemotePeer:
    """The other side of a conversation on another host, and the header fields of the datagrams sent to it.

    `address` and `epoch` are those of that host's relay. `kind` is DATA towards a server and ANSWER towards a client.
    `row` is the key of the instance's row in the service table; if it has no row, `host` names its host. `version` is
    the table version at which the instance was last confirmed.
    """

    address: tuple[str, int]
    epoch: bytes
    kind: int
    instance: int
    source: bytes
    source_port: int
    destination: bytes
    port: int
    tags: Tags
    row: bytes = b""
    host: str = ""
    version: int = 0
    #: The client's identity. Replies, and queries that concern no client, have none.
    party: Party | None = None
    #: The client's tags have changed since the other host admitted the conversation.
    retagged: bool = False
    #: The instance's health check was failing at `version`.
    failing: bool = False
    #: The server sent first after a restart. The client's next datagram reopens the conversation as the client's.
    provisional: bool = False
    #: The same as `UdpFlow.is_superseded`, for the fast path.
    is_superseded: Callable[[], bool] | None = None

    @property
    def is_egress_gateway(self) -> bool:
        return self.kind == datagram.DATA and not self.row and not self.host


class PeerRelays:
    """Sends datagrams to other hosts' relays, and passes each verified one to `on_datagram` with its source address.

    `on_new_epoch` is called when this process has started a new epoch by itself, which must then be published.
    `on_batch` is first offered consecutive datagrams with one header, as the first and the payloads of all. It returns
    whether it has taken them.
    """

    __slots__ = ("__dict__", "_fd", "_ring", "_sender", "_windows")  # the compiled core reads slots faster

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        stats: Stats,
        kept: KeptSockets,
        on_datagram: Callable[[Datagram, tuple[str, int]], None],
        on_new_epoch: Callable[[], None],
        on_batch: Callable[[Datagram, list[bytes], tuple[str, int]], bool] = lambda *_: False,
    ) -> None:
        self._loop, self._table, self._stats, self._kept = loop, table, stats, kept
        self._on_datagram, self._on_new_epoch = on_datagram, on_new_epoch
        self._on_batch = on_batch
        #: Reads the socket. The compiled core replaces it before the socket is opened.
        self.on_readable: EventCallback = self._on_readable
        self.count_drops: Callable[[], object] = lambda: None
        self._uses_batches = not features.left_out(features.UDP_BATCHES)
        self._node = LocalNode()  # this host's addresses and keys in the cluster
        self._ring: KeyRing | None = None
        self._socket: socket.socket | None = None
        self._fd = -1  # the socket's, for the compiled core
        self._sender = DatagramCounters(os.urandom)
        self._windows = Windows()  # against replays, one for each sender
        self._paths = PathLimits()
        self._parts = PartReassembler(loop, lambda: stats.add("udp_incomplete"))

    @property
    def host(self) -> str:
        """This host's name in the cluster."""
        return self._node.host

    @property
    def epoch(self) -> bytes:
        """This process's epoch, or b"" without an address. Each UDP row of the table carries it and `address`."""
        return self._sender.incarnation if self.address[0] else b""

    @property
    def address(self) -> tuple[str, int]:
        """The address and port at which other hosts reach this socket, or ("", 0) if they cannot."""
        if self._socket is None or not self._node.address:
            return "", 0
        return self._node.address, self._socket.getsockname()[1]

    @property
    def endpoint(self) -> PeerEndpoint | None:
        """The address and the epoch together, or None if other hosts cannot reach this socket."""
        return PeerEndpoint(self.address, self.epoch) if self.address[0] else None

    def join(self, node: LocalNode) -> None:
        """Apply this host's cluster address and keys. Call this at the start and whenever they change."""
        old, self._node = self._node, node
        moved = node.bind != old.bind or node.port_range != old.port_range or bool(node.host) != bool(old.host)
        self._ring = KeyRing(node.keys) if node.host and node.keys else None
        if self._ring is not None and (inherited := self._kept.take(_KEY)) and self._take_over(*inherited):
            return
        must_open = moved or (self._socket is None and bool(node.address))
        if must_open:
            self.close()
            self._kept.forget(_KEY)
            if self._ring is not None and node.local:
                self._open()
        is_unkept = self._socket is not None and not isinstance(self._windows, PersistentWindows)
        if is_unkept or not self._sender.incarnation.startswith(tunnel.host_bytes(node.address, node.tunnel_network)):
            self._new_epoch()
        elif must_open:
            self._keep()

    def _take_over(self, socket_fd: int, windows_fd: int) -> bool:
        """Continue the previous process's epoch on its socket, unless this host's address or ports have changed."""
        sock, windows, node = socket.socket(fileno=socket_fd), PersistentWindows(windows_fd), self._node
        host, port = sock.getsockname()[:2]
        low, high = node.port_range or (port, port)
        is_same_address = host.partition("%")[0] == node.local.partition("%")[0] and low <= port <= high
        if not is_same_address or not windows.epoch.startswith(tunnel.host_bytes(node.address, node.tunnel_network)):
            sock.close()
            windows.close_fd()
            return False
        # No process sends a datagram each nanosecond, so the clock is ahead of all earlier counters.
        self._sender, self._windows = DatagramCounters(lambda _: windows.epoch, time.monotonic_ns()), windows
        sock.setblocking(False)
        self._watch(sock)
        return True

    def _new_epoch(self) -> None:
        """Start a new epoch with empty replay windows. In a WireGuard cluster it begins with bytes of our address."""
        prefix = tunnel.host_bytes(self._node.address, self._node.tunnel_network)
        if isinstance(self._windows, PersistentWindows):
            self._windows.close_fd()
        self._sender, self._windows = DatagramCounters(lambda size: prefix + os.urandom(size - len(prefix))), Windows()
        with suppress(OSError):  # the next process then starts its own epoch
            self._windows = PersistentWindows.create(self._sender.incarnation)
        self._keep()

    def _keep(self) -> None:
        self._kept.forget(_KEY)
        if self._socket is not None and isinstance(self._windows, PersistentWindows):
            self._kept.keep(_KEY, self._socket.fileno(), self._windows.fd)

    def _open(self) -> None:
        local_address = self._node.local
        family = socket.AF_INET6 if ":" in local_address else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        try:
            bind_in(sock, local_address, self._node.port_range)
        except OSError as error:
            sock.close()
            log.error("no port on %s for incoming datagrams from other hosts: %s", local_address, error.strerror)
            return
        self._watch(sock)

    def _watch(self, sock: socket.socket) -> None:
        self._socket = sock
        self._fd = sock.fileno()
        _set_mtu_discovery(sock, PMTUDISC_DONT)  # let the kernel fragment what exceeds the path MTU
        udp_offload.receive_batches(sock, is_allowed=self._uses_batches)
        self.count_drops = watch_socket(self._loop, self._stats, sock, self.on_readable)

    def close(self) -> None:
        if self._socket is not None:
            self._loop.forget(self._socket.fileno())
            self._socket.close()
            self._socket = None
            self._fd = -1

    def send(self, peer: RemotePeer, payload: bytes, traffic_class: int = 0, kind: int | None = None) -> None:
        """Send a datagram to a remote peer, in two parts if its header makes it too long for the path."""
        self.send_all(peer, (payload,), traffic_class, kind)

    def send_all(
        self, peer: RemotePeer, payloads: Sequence[bytes], traffic_class: int = 0, kind: int | None = None
    ) -> None:
        """Send datagrams as `send` does, but in batches. None may be longer than the first."""
        if self._socket is None or self._ring is None or not payloads:
            return  # dropped, as on a network that is down
        kind = peer.kind if kind is None else kind
        fields = Datagram(
            kind,
            traffic_class,
            peer.epoch,
            self._sender.incarnation,
            0,
            peer.instance,
            peer.source,
            peer.destination,
            peer.source_port,
            peer.port,
            peer.tags,
            b"",
            peer.party,
        )
        header = datagram.encode_header(fields, self._ring)
        path = self.path_to(peer) if len(header) + len(payloads[0]) > SAFE_SIZE else _ANY_PATH
        parts = []
        for payload in payloads:
            parts += split(kind, len(header), payload, path.confirmed, path.allowed)
        packets = encode_batch(header, parts, self._sender.next(peer.epoch, len(parts)), self._ring)
        for batch in udp_offload.group(packets, path.allowed if self._uses_batches else 0):
            self._send_packets(self._socket, batch, peer.address)
        self._stats.add("udp_sent", len(payloads))

    def _send_packets(self, sock: socket.socket, batch: Sequence[bytes], address: tuple[str, int]) -> None:
        try:
            udp_offload.send(sock, batch, address)
        except OSError as error:
            if len(batch) > 1 and error.errno in udp_offload.REFUSALS:
                for packet in batch:
                    self._send_packets(sock, (packet,), address)
            else:  # dropped: the queue is full, or the network is down
                count_send_error(self._stats, error, len(batch))
        else:
            if len(batch) > 1:
                self._stats.add("udp_batched", len(batch))

    def path_to(self, peer: RemotePeer) -> PathLimit:
        """Return the limits of the path to a peer's host. This may send a probe, which takes a counter."""
        return self._paths.get(peer.address[0], self._loop.now(), partial(self._probe_path, peer))

    def _probe_path(self, peer: RemotePeer, start: bytes, size: int) -> None:
        """Send a probe of `size` bytes that must not be fragmented."""
        assert self._socket is not None
        _set_mtu_discovery(self._socket, PMTUDISC_DO)
        self._tell(peer.address, peer.epoch, start.ljust(size - datagram.HEADER_SIZE, b"\0"))
        _set_mtu_discovery(self._socket, PMTUDISC_DONT)

    def _tell(self, address: tuple[str, int], epoch: bytes, payload: bytes) -> None:
        """Send a TELL that belongs to no conversation."""
        if self._socket is None or self._ring is None:
            return
        counter = self._sender.next(epoch)
        tell = Datagram(datagram.TELL, 0, epoch, self._sender.incarnation, counter, 0, ANY, ANY, 0, 0, (), payload)
        with suppress(OSError):
            self._socket.sendto(datagram.encode(tell, self._ring), socket.MSG_DONTWAIT, address)

    def _check_source(self, received: Datagram, source: str) -> None:
        """Raise Unauthenticated if the host at `source` uses another host's epoch or one of its programs' identity."""
        if not received.sender.startswith(tunnel.host_bytes(source, self._node.tunnel_network)):
            raise Unauthenticated("it has the epoch of another host's relay")
        check_source(self._table, source, received.party, opens=received.kind & ~datagram.FIRST == datagram.DATA)

    def _on_readable(self, _events: int) -> None:
        if self._socket is not None:
            for address, packets in _read_packets(self._socket):
                while packets:
                    self.receive(packets.popleft(), address, packets if self._uses_batches else None)

    def receive(self, packet: bytes, address: tuple[str, int], later: deque[bytes] | None = None) -> Datagram | None:
        """Verify a packet and pass it on, together with the leading ones of `later` that repeat its header.

        Return it in decoded form, unless it is refused.
        """
        if self._ring is None:
            return None
        try:
            received = datagram.verify(packet, self._ring, self._sender.incarnation, self._windows)
            self._check_source(received, address[0])
        except HeaderRefused as refused:
            self._stats.add(f"udp_{refused.reason}")
            return None
        if self._windows.full:  # no sender's window may be evicted, so start a new epoch and publish it
            self._new_epoch()
            self._on_new_epoch()
            later = None
        whole = self._parts.join(received) if received.kind & (datagram.FIRST | datagram.REST) else received
        if received.kind == datagram.TELL and received.payload.startswith(path_limits.PROBE):
            self._tell(address, received.sender, path_limits.acknowledgement(received.payload))
        elif received.kind == datagram.TELL and received.payload.startswith(path_limits.ACK):
            self._paths.on_acknowledgement(received.payload)
        elif whole is not None:
            payloads = [whole.payload]
            if later and whole.kind in (datagram.DATA, datagram.ANSWER):
                header = packet[: len(packet) - len(received.payload)]
                payloads += BatchVerifier(whole, header, self._ring, self._windows).take(later)
            self._pass_on(whole, payloads, address)
        return received

    def _pass_on(self, first: Datagram, payloads: list[bytes], address: tuple[str, int]) -> None:
        self._stats.add("udp_arrived", len(payloads))
        if len(payloads) == 1:
            self._on_datagram(first, address)
        elif not self._on_batch(first, payloads, address):
            for payload in payloads:
                self._on_datagram(first._replace(payload=payload), address)


def _read_packets(sock: socket.socket) -> list[tuple[tuple[str, int], deque[bytes]]]:
    """Return the waiting packets for one turn of the event loop. Consecutive ones share their source address."""
    by_source: list[tuple[tuple[str, int], deque[bytes]]] = []
    budget = _READS_PER_EVENT
    while budget > 0:
        try:
            data, size, address = udp_offload.receive(sock)
        except OSError:  # usually none is left; otherwise the next turn continues
            break
        packets = [data[start : start + size] for start in range(0, len(data), size)] if size else [data]
        if by_source and by_source[-1][0] == address[:2]:
            by_source[-1][1].extend(packets)
        else:
            by_source.append((address[:2], deque(packets)))
        budget -= len(packets)
    return by_source


def _set_mtu_discovery(sock: socket.socket, mode: int) -> None:
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, mode)
    else:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, mode)
