"""The fuzz targets: functions that take bytes, and raise only if the code under test has a bug.

Each target feeds one parser of external input, allows only that parser's own errors, and checks that accepted input
stays within limits and survives a round trip.
"""

import base64
import functools
import hashlib
import json
import random
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress

import msgpack

from appswitch.cluster import replica, ring, rows, token
from appswitch.cluster import wire as replica_wire
from appswitch.cluster.gossip import lzw, serf, stream_framing, sync_messages, tags, wire
from appswitch.cluster.gossip.core import Core
from appswitch.cluster.gossip.digest import VersionedItem
from appswitch.cluster.gossip.effect import Stream
from appswitch.cluster.gossip.envelope import MAX_DATAGRAM, Envelope, make_compound, split_compound
from appswitch.cluster.gossip.member import MemberState
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import SealingKeys
from appswitch.cluster.gossip.settings import GossipLimits, NodeSettings
from appswitch.cluster.replica import Replica
from appswitch.dns import message as dns
from appswitch.model.address import pack
from appswitch.model.policy.document import reader, review
from appswitch.model.policy.party import Party
from appswitch.model.service import Service
from appswitch.peer.header import connection, proxy2
from appswitch.peer.header import datagram as between_hosts
from appswitch.peer.header.keys import KeyRing as HeaderRing
from appswitch.peer.header.refused import HeaderRefused as HeaderRefused
from appswitch.peer.header.window import Windows
from appswitch.relay.packets import fragments, packets
from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.packets.readdress import parse_icmp_error, rewrite
from appswitch.table.telemetry.counters import DESCRIPTIONS

from . import secure

Target = Callable[[bytes], None]

#: The targets by name, in the order in which they run.
TARGETS: dict[str, Target] = {}

_KEY, _LABEL = bytes(range(32)), b"fuzz"
_MAX_STREAM, _MAX_MEMBERS = 1 << 16, 64
_COMPRESSED = bytes.fromhex("0003040c1020")  # LZW-compressed data
_PEER = ("10.0.0.2", 7942)


def _target(function: Target) -> Target:
    TARGETS[function.__name__] = function
    return function


def _assert_has_counter(refused: Rejected) -> None:
    assert "gossip_" + refused.reason in DESCRIPTIONS


@_target
def gossip_message(data: bytes) -> None:
    """Fuzz a single gossip message."""
    try:
        message = wire.decode(data)
    except Rejected as refused:
        _assert_has_counter(refused)
        return
    assert wire.decode(wire.encode(message)) == message


@_target
def gossip_datagram(data: bytes) -> None:
    """Fuzz a datagram's label, checksum, compression and compound layers, both in clear text and encrypted."""
    for envelope, datagram in (
        (Envelope("", None, 1400), data),
        (_sealing(), data),
        (_sealing(), _sealing().wrap(data)),
    ):
        try:
            messages = envelope.unwrap(datagram)
        except Rejected as refused:
            _assert_has_counter(refused)
            continue
        assert sum(map(len, messages)) <= MAX_DATAGRAM
        if len(messages) > 1:
            assert split_compound(make_compound(messages)) == messages


@functools.cache
def _sealing() -> Envelope:
    return Envelope(_LABEL.decode(), SealingKeys([_KEY]), 70000)


@_target
def gossip_stream(data: bytes) -> None:
    """Fuzz a stream message, in clear text and encrypted. Reading it whole or in pieces must give the same result."""
    cut, data = data[0] + 1 if data else 1, data[1:]
    keys = SealingKeys([_KEY])
    for ring_, octets in ((None, data), (keys, data), (keys, stream_framing.seal(data, _LABEL, keys))):
        label = _LABEL if ring_ else b""
        assert _read(label, ring_, [octets]) == _read(
            label, ring_, [octets[at : at + cut] for at in range(0, len(octets), cut)]
        )


def _read(label: bytes, keys: SealingKeys | None, pieces: list[bytes]) -> object:
    """Return the parsed message, or "refused" or "incomplete"."""
    reader = stream_framing.Reader(label, keys, _MAX_STREAM, _MAX_MEMBERS)
    for piece in pieces:
        try:
            message = reader.feed(piece)
        except Rejected as refused:
            _assert_has_counter(refused)
            return "refused"
        if message is not None:
            if isinstance(message, wire.PushPull):
                assert len(message.members) <= _MAX_MEMBERS
                assert len(message.user) <= _MAX_STREAM
            return message
    return "incomplete"


@_target
def gossip_exchange(data: bytes) -> None:
    """Fuzz the state synchronization messages, both as requests to this node and as replies to its own requests."""
    with suppress(Rejected):
        message = sync_messages.decode(data, _MAX_MEMBERS, _MAX_STREAM)
        assert sync_messages.decode(sync_messages.encode(message), _MAX_MEMBERS, _MAX_STREAM) == message
    settings = NodeSettings(name="me", bind=("10.0.0.1", 7942), limits=GossipLimits(members=8, stream=_MAX_STREAM))
    ledger = _Ledger()
    core = Core(
        settings,
        settings.bind,
        rng=random.Random(1),
        count=lambda name, n: None,
        local_state=lambda join: b"",
        versioned_state=ledger,
        now=0.0,
    )
    core.receive(wire.encode(_alive()), _PEER, 0.0)
    open_: list[int] = [
        _stream_id(core.streams.exchange("a", 0.0)),
        _stream_id(core.streams.fetch("a", {"x": b"0"}, 0.0)),
    ]
    for part in data.split(b"\xc1"):  # msgpack never uses this type byte
        with suppress(Rejected):
            core.serve(wire.SyncData(part), 0.0)
        with suppress(Rejected):
            for effect in core.stream_done(open_.pop(), wire.SyncData(part), 0.0) if open_ else ():
                if isinstance(effect, Stream):
                    open_.append(effect.id)
        assert len(core.members()) <= 8
        assert core.local.reachable


class _Ledger:
    def versions(self) -> dict[str, bytes]:
        return {"x": b"1"}

    def part(self, wanted: Mapping[str, bytes]) -> bytes:
        assert len(wanted) <= sync_messages.MAX_FETCH
        return b"part"

    def checksum(self) -> int:
        return 0

    def recent_update(self, difference: int) -> bytes | None:
        return None

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> None:
        pass


def _alive() -> wire.Alive:
    """Return the Alive message of a member that supports digest synchronization."""
    return wire.Alive(1, "a", bytes([10, 0, 0, 2]), 7942, tags.pack(sync_messages.TAG), bytes([1, 5, 2, 1, 1, 1]))


def _stream_id(stream_: Stream | None) -> int:
    assert stream_ is not None
    return stream_.id


@_target
def gossip_lzw(data: bytes) -> None:
    """Fuzz the LZW decompressor."""
    try:
        assert len(lzw.expand(data, MAX_DATAGRAM)) <= MAX_DATAGRAM
    except Rejected as refused:
        _assert_has_counter(refused)


@_target
def serf_messages(data: bytes) -> None:
    """Fuzz the messages and states that Serf adds on top of the gossip."""
    protocol = serf.SerfProtocol("me", {"role": "appswitch"}, [_KEY])
    for part in data.split(b"\xc1"):
        for read in (protocol.merge, lambda payload: protocol.on_message(payload, 0.0)):
            try:
                actions = read(part)
            except Rejected as refused:
                _assert_has_counter(refused)
                continue
            assert len(actions) <= 4
    assert serf.SerfProtocol("other", {}, ()).merge(protocol.state()) == []


@_target
def gossip_member(data: bytes) -> None:
    """Fuzz a node with arbitrary datagrams and streams from a member that has the key, while time advances."""
    counts: dict[str, int] = {}

    def count(name: str, n: int) -> None:
        assert name in DESCRIPTIONS
        counts[name] = counts.get(name, 0) + n

    limits = GossipLimits(members=8, queue=16, relays=4)
    settings = NodeSettings(name="me", bind=("10.0.0.1", 7942), limits=limits)
    core = Core(settings, settings.bind, rng=random.Random(1), count=count, local_state=lambda join: b"", now=0.0)
    now, at = 0.0, 0
    while at + 3 <= len(data):
        control, length = struct.unpack_from("!BH", data, at)
        payload = data[at + 3 : at + 3 + length]
        at += 3 + length
        if control & 1:
            reader = core.streams.reader()
            with suppress(Rejected):
                message = reader.feed(payload)
                if message is not None:
                    core.serve(message, now)
        else:
            core.receive(payload, _PEER, now)
        now += (control >> 1) / 16
        while core.due() <= now:
            core.tick(now)
        assert core.local.reachable
        assert len(core.members()) <= limits.members
        assert len(core._outbox.broadcasts) <= limits.queue


@_target
def member_tags(data: bytes) -> None:
    """Fuzz the tags in a member's metadata."""
    found = tags.unpack(data)
    assert all(key.isprintable() and value.isprintable() for key, value in found.items())


@_target
def replica_news(data: bytes) -> None:
    """Fuzz the broadcasts that update hosts' rows in the replicated table."""
    ours = _replica()
    for part in data.split(b"\xc1"):  # msgpack never uses this type byte
        try:
            effects = ours.on_broadcast(part)
        except replica.MalformedUpdate:
            continue
        assert all(len(key) <= replica_wire.MAX_KEY for rows_ in effects.rows.values() for key in rows_)
    _assert_round_trip(ours)


@_target
def replica_states(data: bytes) -> None:
    """Fuzz the full host states of a push/pull exchange."""
    ours = _replica()
    with suppress(replica.MalformedUpdate):
        ours.merge(data)
        ours.merge(data)
    _assert_round_trip(ours)


def _replica() -> Replica:
    result = Replica("me", 1 << 32)
    for host in ("a", "b"):
        result.alive(host)
    return result


def _assert_round_trip(ours: Replica) -> None:
    """Check that another host accepts the state that this replica has accepted."""
    other = Replica("other", 1 << 32)
    other.alive("a")
    other.merge(ours.states())
    assert other.rows("a") == ours.rows("a")
    assert other.version("a") == ours.version("a")


@_target
def table_rows(data: bytes) -> None:
    """Fuzz another host's table rows: services, claims, host information and keys."""
    key, value = data[:28], data[28:]
    for read in (
        lambda: rows.service("host", key, value),
        lambda: rows.claims("host", key[:17], value),
        lambda: rows.programs(value),
        lambda: rows.ring(value),
    ):
        with suppress(rows.MalformedRow):
            read()


@_target
def key_ring(data: bytes) -> None:
    """Fuzz the JSON document that holds the cluster's keys."""
    try:
        document = json.loads(data)
    except ValueError, RecursionError:
        return
    with suppress(ValueError):
        found = ring.Ring.of(document)
        assert ring.Ring.of(found.document()) == found
        assert found.merge(found).secret == found.secret


@_target
def join_token(data: bytes) -> None:
    """Fuzz a join token: as raw text, and as contents with a valid checksum."""
    whole = base64.b32encode(data + hashlib.sha256(data).digest()[:4]).decode().rstrip("=").lower()
    for text in (data.decode(errors="replace"), token.PREFIX + whole):
        with suppress(token.TokenError):
            assert token.encode(token.decode(text)) == "".join(text.split()).lower()


@functools.cache
def _row() -> Service:
    here = pack("100.64.0.1")
    return Service(here, 80, 1, 1, "web", (), bytes(16), False, "", ("", 0), "", "", 0.0, 0, 0, epoch=bytes(8))


@_target
def connection_header(data: bytes) -> None:
    """Fuzz the header of a connection from another host, both raw and with a valid MAC."""
    with suppress(HeaderRefused):
        found = proxy2.decode(data)
        assert proxy2.decode(data + b"more") == found
    for header in (data, _with_valid_mac(data)):
        with suppress(HeaderRefused):
            connection.verify(header, HeaderRing([_KEY]), _row(), Windows())


def _with_valid_mac(fields: bytes) -> bytes:
    """Return a header that contains these fields and has a valid MAC."""
    row, key = _row(), HeaderRing([_KEY]).first
    proof = proxy2.field(0xE0, struct.pack("!Q8s8sQ4s", row.instance, row.epoch, bytes(8), 1, key.id))
    all_fields = proof + fields[:1800] + proxy2.field(0xE2, bytes(16))
    unsigned = proxy2.encode(pack("100.64.0.2"), 4000, row.vip, row.port, all_fields)[:-16]
    return unsigned + key.mac(unsigned)


@_target
def dns_query(data: bytes) -> None:
    """Fuzz a program's DNS query and a resolver's answer."""
    with suppress(dns.MalformedDns):
        dns.parse_query(data)
    if len(data) >= dns.HEADER.size:
        for answer in (data, dns.error(data, 2)):
            dns.truncated(answer)
            dns.answers_query(answer, data)


@_target
def udp_between_hosts(data: bytes) -> None:
    """Fuzz a UDP datagram from another host, both raw and with a valid MAC."""
    ring = HeaderRing([_KEY])
    head = bytes([between_hosts.VERSION, data[0] % 6 if data else 0, 0]) + ring.first.id
    for sent in (data, head + ring.first.mac(head + data) + data):
        with suppress(HeaderRefused):
            found = between_hosts.verify(sent, ring, data[:8], Windows())
            assert between_hosts.verify(between_hosts.encode(found, ring), ring, found.to, Windows()) == found


@_target
def relay_packet(data: bytes) -> None:
    """Fuzz a packet from a program's network device."""
    packet = packets.parse(data)
    if packet is None:
        return
    size = len(packet.source)
    packets.refusal(packet)
    packets.key(packet)
    if packet.is_fragment:
        fragments.Reassembler().add(packet)
    for reason in packets.Reason:
        packets.unreachable(packet, reason)
    parse_icmp_error(packet)
    changed = rewrite(packet, FourTuple(bytes(size), 1, b"\1" * size, 2))
    assert len(changed) == len(packet.raw)
    assert packets.parse(changed) is not None


@_target
def policy_document(data: bytes) -> None:
    """Fuzz the text of a policy."""
    with suppress(reader.Invalid):
        document = reader.read(data.decode(errors="replace"))
        assert all(line > 0 for line, *_ in (*review.failed_tests(document), *review.shadowed_rules(document)))


TARGETS |= {target.__name__: target for target in secure.SEEDS}


def seeds(name: str) -> list[bytes]:
    """Return well-formed inputs for a target's initial corpus."""
    if TARGETS[name] in secure.SEEDS:
        return secure.SEEDS[TARGETS[name]]
    alive = wire.Alive(1, "a", bytes([10, 0, 0, 2]), 7942, b"\xff\x80", bytes([1, 5, 2, 1, 1, 1]))
    samples: list[wire.Message] = [
        wire.Ping(1, "me"),
        wire.IndirectPing(1, "10.0.0.3", 7942, "b", True),
        wire.Ack(1, b"x"),
        wire.Nack(1),
        wire.Suspect(1, "a", "b"),
        wire.Dead(1, "a", "b"),
        alive,
        wire.UserData(b"payload"),
    ]
    messages = [wire.encode(message) for message in samples]
    push_pull = wire.encode(wire.PushPull((wire.MemberEntry(alive, MemberState.ALIVE),), b"user", True))
    author = Replica("a", 1 << 32)
    broadcasts = author.change({b"k": b"v", b"i": rows.info_value(3)}).broadcasts
    item, known = VersionedItem(0, "a", bytes(5)), wire.MemberEntry(alive, MemberState.ALIVE)
    sync_samples: list[sync_messages.SyncMessage] = [
        sync_messages.Compare(bytes(8), (("", bytes(8)),)),
        sync_messages.Compared((None, (item,), (bytes(8),) * 16)),
        sync_messages.Swap((known,), ("a",), {"x": b"1"}),
        sync_messages.Swapped((known,)),
        sync_messages.Fetch({"x": b"0"}),
        sync_messages.Fetched(b"state"),
    ]
    conversation = [sync_messages.encode(sample) for sample in sync_samples]
    keys = ring.Ring.initial(_KEY).add(bytes(16))
    by_target: dict[str, list[bytes]] = {
        "gossip_message": messages,
        "gossip_datagram": [*messages, make_compound(messages), b"\x09" + _packed({"Algo": 0, "Buf": _COMPRESSED})],
        "gossip_stream": [
            b"\x05" + octets
            for octets in (
                push_pull,
                messages[0],
                bytes([wire.Kind.USER]) + _packed({"UserMsgLen": 5}) + b"hello",
                wire.encode(wire.SyncData(b"said")),
            )
        ],
        "gossip_exchange": [*conversation, b"\xc1".join(conversation)],
        "udp_between_hosts": [
            b"lifelife" + bytes(8) + (1).to_bytes(8, "big") + bytes(8 + 32 + 4) + b"\0\7group=1" + b"payload"
        ],
        "relay_packet": [
            packets.udp(b"\x0a\0\0\1", 1, b"\x0a\0\0\2", 2, b"payload") or b"",
            packets.udp(b"\xfd" * 16, 1, b"\xfd" * 16, 2, b"payload") or b"",
        ],
        "gossip_lzw": [_COMPRESSED, bytes(8)],
        "serf_messages": [
            serf.pack(serf.QUERY, LTime=1, Addr=bytes(4), Port=1, Flags=1, Name="_serf_use-key", Filters=[b"\0\x90"]),
            serf.pack(serf.RELAY, DestAddr={"IP": bytes(4), "Port": 1}) + serf.pack(serf.RESPONSE, LTime=1),
            serf.pack(serf.LEAVE, LTime=1, Node="me") + b"\xc1" + serf.pack(serf.USER_EVENT, LTime=1, Name="deploy"),
            serf.pack(serf.PUSH_PULL, LTime=1, StatusLTimes={"me": 1}, LeftMembers=["me"], Events=[], QueryLTime=1),
        ],
        "gossip_member": [
            b"".join(struct.pack("!BH", 16, len(message)) + message for message in messages),
            struct.pack("!BH", 17, len(push_pull)) + push_pull,
        ],
        "member_tags": [tags.pack({"a": "b"})],
        "replica_news": [*broadcasts, b"\xc1".join(broadcasts), author.head()],
        "replica_states": [author.states()],
        "table_rows": [
            b"s" + bytes(27) + rows.service_value(_row()),
            b"c" + bytes(27) + rows.claims_value([]),
            bytes(28) + rows.info_value(1),
            bytes(28) + rows.ring_value(keys),
        ],
        "policy_document": [
            b"[[rule]]\nfrom = {name = 'a*', ip = '::/0', user = 1}\nto.port = [1, '2-3']\naction = 'deny'\n" * 2,
            b'default = "deny"\n[[test]]\nexpect = "allow"\n[test.to]\ntag = "a=b"\nport = 1 # one',
        ],
        "key_ring": [json.dumps(keys.document()).encode()],
        "join_token": [b"\x01a" + bytes(32) + b"\x01\x04" + bytes(6), b"\x41a" + bytes(16) + b"\x01\x06" + bytes(18)],
        "connection_header": [_header(), proxy2.field(0xE1, b"group=1,a=b")],
        "dns_query": [bytes.fromhex("000101000001000000000001037765620000010001") + b"\0\0\x29\x10" + bytes(7)],
    }
    return by_target[name]


def _packed(value: object) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=False))


def _header() -> bytes:
    row = _row()
    client = pack("100.64.0.2")
    return connection.Sender(bytes).write(
        HeaderRing([_KEY]), row, client, 4000, row.vip, row.port, (), Party("", client)
    )
