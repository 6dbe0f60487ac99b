"""The fast path: forwards datagrams of known conversations that need no rewriting or go outside, and `Repeats`.

Only the conversation's key is read, because everything else was checked on its first datagram. Consecutive datagrams of
one conversation are coalesced into a batch (one packet, as with UDP GSO), which costs the receiver's kernel less than
separate packets. A batch that a program sent is forwarded whole. A frame is what is read from a program's device: an
IP packet after a prefix, which has a virtio-net header and an Ethernet header if the kind of device uses them.
"""

import errno
from collections.abc import Callable
from contextlib import suppress

from appswitch.dns.forward import Stats
from appswitch.linux.events import nonblocking
from appswitch.linux.network import device, vnet
from appswitch.linux.network.vnet import Unfinished
from appswitch.model.service import UDP
from appswitch.relay.egress.conversations import EgressConversations, OutsidePeer
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets import batches, packets
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import Hop, UdpFlow
from appswitch.relay.udp.repeats import Repeats

#: The first byte of an IPv4 header without options, and the sizes of the IPv4 and IPv6 headers.
_PLAIN_V4, _V4, _V6 = 0x45, 20, 40
_UDP_HEADER = 8
_MAC_SIZE = 6
_MAX_PAYLOAD = 65507
#: A new conversation costs about as much as this many packets.
NEW_CONVERSATION_COST = 8


class FastPath:
    """Forwards the packets of one program. `hops` maps their addresses and ports to a conntrack entry.

    An entry's `to` is the receiver. `try_offload` gets a flow and a packet's size when the kernel may take it over.
    `table_version` returns the version of the service table.
    """

    def __init__(
        self,
        program: RelayProgram,
        hops: dict[bytes, Hop],
        remote: RemoteConversations,
        egress: EgressConversations,
        repeats: Repeats,
        stats: Stats,
        try_offload: Callable[[UdpFlow, int], None],
        table_version: Callable[[], int],
    ) -> None:
        self._program = program
        self._egress = egress
        self._table_version = table_version
        self._hops, self._remote, self._stats, self._try_offload = hops, remote, stats, try_offload
        self._id, self._repeats, self._precedents = program.id, repeats, repeats.cache.precedents
        self._kind = kind = program.kind
        self._ip_offset = ip_offset = device.PREFIX_SIZE[kind]
        self._link_size = device.LINK_HEADER_SIZE[kind]
        self._has_header = ip_offset > self._link_size  # a virtio-net header precedes the link header
        self._min_frame = ip_offset + _V4 + _UDP_HEADER
        # Offsets of the fields in a frame, computed once for each IP version.
        self._key4, self._key6 = slice(ip_offset + 12, ip_offset + 24), slice(ip_offset + 8, ip_offset + 44)
        self._flags4, self._protocol4, self._protocol6 = ip_offset + 6, ip_offset + 9, ip_offset + 6
        # The receiver's MAC address begins the link header. The program's device puts its own there.
        mac_offset = ip_offset - self._link_size
        self._before_mac = slice(mac_offset)
        self._after_mac = slice(mac_offset + _MAC_SIZE, None)
        self._macs = program.mac * 2
        self._ethernet4 = self._macs + device.V4_HEADER[len(self._macs) :]
        self._ethernet6 = self._macs + device.V6_HEADER[len(self._macs) :]
        # Maps each common frame prefix to whether such a frame can be coalesced.
        self._prefixes4 = self._common_prefixes(_V4, self._ethernet4)
        self._prefixes6 = self._common_prefixes(_V6, self._ethernet6)
        self._has_varying_macs = bool(program.mac) and program.container is not None
        # The header bytes that a batch shares, up to the addresses: all but IPv4's identification and checksum.
        self._shared_slices4 = slice(0, ip_offset + 4), slice(ip_offset + 6, ip_offset + 10)
        self._shared_slices6 = slice(0, ip_offset + 8), slice(0, 0)
        self._buffered: list[bytes] = []
        self._hop: Hop | None = None
        self._max_batch = 0
        self._shared_slices, self._shared_bytes = self._shared_slices4, (b"", b"")

    def _common_prefixes(self, ip_size: int, ethernet: bytes) -> dict[bytes, bool]:
        """Return the common frame prefixes for an IP version, each with whether it allows coalescing."""
        link = ethernet if self._link_size else b""
        if not self._has_header:
            return {link: False}
        offload = Unfinished(ip_size)
        return {vnet.pack(offload, len(link)) + link: True, vnet.pack(vnet.FINISHED, len(link)) + link: False}

    def forward(self, frame: bytes, now: float, more_follow: bool) -> int:
        """Forward a frame, and return its cost in packets. Return 0 if it must take the slow path instead.

        If `more_follow`, the frame may be buffered until `flush`.
        """
        ip_offset = self._ip_offset
        if len(frame) < self._min_frame:
            return 0
        if self._has_varying_macs:  # a container may have further devices: treat the frame as the first one's
            frame = frame[self._before_mac] + self._macs + frame[ip_offset - 2 :]

        # Find the conversation's key. `can_coalesce` is None for an uncommon prefix, as a program's own batches have.
        first_byte = frame[ip_offset]
        if first_byte == _PLAIN_V4:
            flags = self._flags4
            # Only unfragmented UDP qualifies.
            if frame[self._protocol4] != UDP or frame[flags] & 0x3F or frame[flags + 1]:
                return 0
            key = frame[self._key4]
            can_coalesce = self._prefixes4.get(frame[:ip_offset])
        elif first_byte >> 4 == 6 and frame[self._protocol6] == UDP:
            key = frame[self._key6]
            can_coalesce = self._prefixes6.get(frame[:ip_offset])
        else:
            return 0

        hop = self._hops.get(key)
        if hop is None:
            return self._forward_first(frame, key, now)
        if type(hop.to) is OutsidePeer:
            return self._forward_outside(frame, hop, now) if can_coalesce else 0
        if hop.rewrite is not None:
            return 0
        if type(hop.to) is RelayProgram:
            return self._forward_local(frame, hop.to, hop, now, more_follow, can_coalesce)
        if type(hop.to) is RemotePeer:
            self._program.sends_to_hosts = True
            return 0 if can_coalesce is None else self._forward_remote(frame, hop, now, more_follow)
        return 0

    def _forward_first(self, frame: bytes, key: bytes, now: float) -> int:
        """Begin a conversation like an earlier one from another source port. Return the cost as `forward` does."""
        addresses, destination_port = key[:-4], key[-2:]
        precedent = self._precedents.get((self._id, addresses, destination_port))
        if precedent is None:
            return 0
        self.flush()  # an eviction may end the conversation of the buffered datagrams
        if not self._repeats.begin(precedent, key, now):
            return 0
        cost = self.forward(frame, now, more_follow=False)
        return cost + NEW_CONVERSATION_COST if cost else 0

    def _forward_local(
        self, frame: bytes, to: RelayProgram, hop: Hop, now: float, more_follow: bool, can_coalesce: bool | None
    ) -> int:
        """Write a frame to a program of this host, or buffer it until `flush`. Return the cost as `forward` does."""
        size = len(frame) - self._ip_offset
        is_same_kind = to.kind == self._kind
        # The kernel also forwards between TAP and TUN devices.
        if to.failing or not (is_same_kind or {to.kind, self._kind}.issubset(device.TUNTAP_KINDS)):
            return 0
        if hop.flow.offload_countdown:  # count it before delivery, because the receiver may reply immediately
            self._count_toward_offload(hop.flow, 0 if can_coalesce is None else size)
        if not is_same_kind:
            return 0

        if self._buffered and hop is self._hop and self._fits_batch(frame):
            self._buffered.append(frame)
            if len(self._buffered) >= self._max_batch:
                self.flush()
            return 1
        if can_coalesce is None:
            return self._forward_batch(frame, to, hop, now)
        if size > to.mtu:
            return 0

        hop.flow.last_seen = now
        if self._buffered:
            self.flush()
        if more_follow and can_coalesce and to.max_segment and self._start_batch(frame, hop):
            return 1
        self._stats.add("datagrams")
        try:
            nonblocking.write(to.fd, (self._addressed(frame, to),))
        except OSError:
            pass  # the device's queue is full, so the datagram is dropped
        return 1

    def _count_toward_offload(self, flow: UdpFlow, packet_size: int) -> None:
        """Count a datagram of a conversation, and offer the conversation to the kernel once it is busy enough."""
        flow.offload_countdown -= 1
        if not flow.offload_countdown:
            self._try_offload(flow, packet_size)

    def _forward_remote(self, frame: bytes, hop: Hop, now: float, more_follow: bool) -> int:
        """Send a datagram to another host, or buffer it until `flush`. Return the cost as `forward` does."""
        udp_offset = self._ip_offset + (_V4 if frame[self._ip_offset] == _PLAIN_V4 else _V6)
        if frame[udp_offset + 4 : udp_offset + 6] != (len(frame) - udp_offset).to_bytes(2, "big"):
            return 0
        if hop is self._hop and len(self._buffered) < self._max_batch and self._fits_batch(frame):
            self._buffered.append(frame)
            return 1
        self.flush()
        to = hop.to
        if not self._remote.is_current(to) or to.failing:
            return 0
        hop.flow.last_seen = now
        if not (more_follow and self._start_batch(frame, hop)):
            self._remote.relays.send(to, frame[udp_offset + _UDP_HEADER :], self._traffic_class(frame))
        return 1

    def _forward_outside(self, frame: bytes, hop: Hop, now: float) -> int:
        """Buffer a datagram for an outside address until `flush`. Return the cost as `forward` does."""
        if hop is self._hop and len(self._buffered) < self._max_batch and self._fits_batch(frame):
            self._buffered.append(frame)
            return 1
        self.flush()
        if hop.flow.checked_version != self._table_version():  # a program may have claimed the address
            return 0
        hop.flow.last_seen = now
        return int(self._start_batch(frame, hop))

    def _traffic_class(self, frame: bytes) -> int:
        first_byte, second_byte = frame[self._ip_offset], frame[self._ip_offset + 1]
        return second_byte if first_byte == _PLAIN_V4 else (first_byte & 15) << 4 | second_byte >> 4

    def _addressed(self, frame: bytes, to: RelayProgram) -> bytes:
        """Return the frame with the receiver's MAC address, if that has one of its own."""
        mac = to.mac_for(frame, self._ip_offset) if to.further_macs else to.mac
        return frame[self._before_mac] + mac + frame[self._after_mac] if mac else frame

    def _fits_batch(self, frame: bytes) -> bool:
        first_slice, second_slice = self._shared_slices
        return len(frame) == len(self._buffered[0]) and (frame[first_slice], frame[second_slice]) == self._shared_bytes

    def _start_batch(self, frame: bytes, hop: Hop) -> bool:
        """Start a batch with this datagram. Return False if it cannot be coalesced."""
        ip_offset = self._ip_offset
        v4 = frame[ip_offset] == _PLAIN_V4
        udp_offset = ip_offset + (_V4 if v4 else _V6)
        size = len(frame) - udp_offset - _UDP_HEADER
        # The length in the IP header must be exact. IPv4's includes that header, and IPv6's does not.
        field, ip_length = (ip_offset + 2, len(frame) - ip_offset) if v4 else (ip_offset + 4, len(frame) - udp_offset)
        if not 0 < size <= batches.MAX_JOINED_SIZE or int.from_bytes(frame[field : field + 2]) != ip_length:
            return False
        if int.from_bytes(frame[udp_offset + 4 : udp_offset + 6], "big") != len(frame) - udp_offset:
            return False
        self._buffered, self._hop, self._max_batch = [frame], hop, min(vnet.MAX_SEGMENTS, _MAX_PAYLOAD // size)
        self._shared_slices = first_slice, second_slice = self._shared_slices4 if v4 else self._shared_slices6
        self._shared_bytes = frame[first_slice], frame[second_slice]
        return True

    def flush(self) -> None:
        """Deliver the buffered datagrams. Call this before handling any other packet, to keep the order."""
        buffered, hop = self._buffered, self._hop
        if not buffered or hop is None:
            return
        self._buffered, self._hop = [], None
        ip_size = _V4 if buffered[0][self._ip_offset] == _PLAIN_V4 else _V6
        udp_offset = self._ip_offset + ip_size
        if type(hop.to) is not RelayProgram:
            payloads = [frame[udp_offset + _UDP_HEADER :] for frame in buffered]
            if type(hop.to) is RemotePeer:
                self._remote.relays.send_all(hop.to, payloads, self._traffic_class(buffered[0]))
            else:
                hop_limit = packets.hop_limit(buffered[0], self._ip_offset)
                self._egress.send(hop, payloads, self._traffic_class(buffered[0]), hop_limit, hop.flow.last_seen)
            return
        self._stats.add("datagrams", len(buffered))
        buffered[0] = self._addressed(buffered[0], hop.to)
        try:
            if len(buffered) == 1:
                nonblocking.write(hop.to.fd, buffered)
                return
            offload = Unfinished(ip_size, len(buffered[0]) - udp_offset - _UDP_HEADER)
            headers, *payloads = batches.coalesce(buffered, self._ip_offset, udp_offset)
            prefix = vnet.pack(offload, self._link_size) + buffered[0][vnet.SIZE : self._ip_offset]
            nonblocking.write(hop.to.fd, [prefix + headers, *payloads])
        except OSError as error:  # a full queue drops the datagrams
            if error.errno == errno.EINVAL and len(buffered) > 1:  # `write` handles a device that refuses batches
                hop.to.write(b"".join([headers, *payloads]), offload)

    def _forward_batch(self, frame: bytes, to: RelayProgram, hop: Hop, now: float) -> int:
        """Forward a program's own batch to a receiver that accepts batches. Return the cost as `forward` does."""
        ip_offset, link = self._ip_offset, self._link_size
        ethernet = self._ethernet4 if frame[ip_offset] == _PLAIN_V4 else self._ethernet6
        if not self._has_header or (link and frame[ip_offset - link : ip_offset] != ethernet):
            return 0
        offload = vnet.unpack(frame[: vnet.SIZE], link)
        ip_size = _V4 if frame[ip_offset] == _PLAIN_V4 else _V6
        length = len(frame) - ip_offset - ip_size
        if not offload.segment or not packets.is_valid_offload(offload, ip_size, length):
            return 0
        udp_offset = ip_offset + ip_size
        if frame[udp_offset + 4 : udp_offset + 6] != length.to_bytes(2, "big"):
            return 0
        self.flush()
        count = batches.count(length - _UDP_HEADER, offload.segment)
        hop.flow.last_seen = now
        self._stats.add("datagrams", count)
        with suppress(OSError):  # a batch is long, so only its headers are copied
            nonblocking.write(to.fd, [self._addressed(frame[:udp_offset], to), memoryview(frame)[udp_offset:]])
        return batches.cost(count)
