"""Plays one random history to a relay with the core, with batches alone, and with neither. All must act alike.

The history has streams in both directions, damaged and replayed input, and changes that concern open conversations.
This process stands for the program and for the other host. `fuzz.py` runs it under the sanitizers.
"""

import os
import random
import select
import socket
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from itertools import chain, zip_longest
from math import inf
from pathlib import Path
from unittest import mock

from appswitch.linux import features
from appswitch.linux.network import device, vnet
from appswitch.linux.sockets import buffers, udp_offload
from appswitch.linux.sockets.view import view
from appswitch.model.address import pack
from appswitch.model.cluster.node import LocalNode
from appswitch.model.policy.party import Party
from appswitch.model.service import PeerEndpoint, instance_number
from appswitch.peer.header import datagram, libcrypto, parts
from appswitch.peer.header.datagram import ANSWER, DATA, FIRST, REST, Datagram
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.refused import Unauthenticated
from appswitch.peer.header.window import Windows
from appswitch.relay.other_hosts import peer_relays, remote_conversations
from appswitch.relay.other_hosts.path_limits import PathLimit, _Path
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.packets import batches, packets
from appswitch.relay.packets.packets import FourTuple, packed
from appswitch.relay.relay import PACKET_BUDGET
from appswitch.relay.udp import conntrack, outside
from appswitch.table.telemetry import counters
from appswitch.trap import core
from support.program import DEADLINE
from system.relay.bench import Bench

_MIN_SEEDS = 8  # each kind of device with each IP version
_STEPS = 60
_FAR_EPOCH = b"far host"
_FAR_PORT = 1000
_SERVER_PORT = 2000
_CLIENT_PORT = 2001
_SO_NO_CHECK = 11
_SIZES = (0, 1, 2, 100, 100, 1139, 1140, 1379, 1380, 1401, 2048, 2049, 9000, 65414, 65415, 65507)


class History:
    """A relay with one program, which is a server in one conversation and a client in another."""

    def __init__(self, stack: ExitStack, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="as-fuzz-")))
        stack.enter_context(mock.patch.object(parts, "TIMEOUT", 3600))
        for module in (outside, remote_conversations):  # otherwise a slow playback would forget a denial sooner
            stack.enter_context(mock.patch.object(module, "DENIAL_TTL", 3600))
        stack.enter_context(mock.patch.object(peer_relays, "check_source", self.check_source))
        stack.enter_context(mock.patch.object(conntrack, "Random", return_value=random.Random(seed)))
        if seed % 3 == 0:
            stack.enter_context(mock.patch.object(libcrypto, "_load", return_value=None))
        stats = counters.Counters(str(self.folder / "counters"))
        self.bench = stack.enter_context(closing(Bench(self.folder, stats, core.for_relay())))
        self.udp = self.bench.relay._udp
        self.relays = self.udp._relays

        self.host = rng.choice(("127.0.0.1", "::1"))
        family = socket.AF_INET6 if self.host == "::1" else socket.AF_INET
        #: The other host's sockets. It sends from the first.
        self.sockets = [stack.enter_context(socket.socket(family, socket.SOCK_DGRAM)) for _ in range(2)]
        for sock in self.sockets:
            sock.bind((self.host, 0))
            sock.settimeout(DEADLINE)
        self.keys = (rng.randbytes(32),)
        self.rotate_keys()
        self.change_path()

        near, far = ("10.0.0.1", "10.0.0.2") if seed // 4 % 2 else ("fd00::1", "fd00::2")
        self.near = pack(near)
        self.far = pack(far)
        self.kind = list(device.PREFIX_SIZE)[seed % 4]
        self.device = stack.enter_context(self.bench.attach(near, self.kind, egress="deny"))
        self.device.setblocking(False)
        self.program = self.bench.relay._programs.get(1)
        for sock in (*self.sockets, self.device, view(self.program.fd)):
            buffers.enlarge(sock)

        self.party = rng.choice((Party(address=self.far, host="far"), Party(address=self.far, outside=True)))
        self.is_member = True
        self.counter = 0
        self.earlier = [b""]
        self.windows = Windows()
        self.connect()

    def check_source(self, *_arguments: object, opens: bool) -> None:
        if not self.is_member:
            raise Unauthenticated("removed")

    def four_tuple(self, port: int) -> FourTuple:
        return FourTuple(packed(self.near), port, packed(self.far), _FAR_PORT)

    # ---- Changes ----

    def connect(self) -> None:
        endpoint = PeerEndpoint(self.sockets[0].getsockname()[:2], _FAR_EPOCH)
        self.is_member = True
        self.bench.table.set_relay("far", endpoint)
        self.udp.flows.port_closed(self.program.id, _CLIENT_PORT)
        peer = RemotePeer(*endpoint, DATA, 7, self.near, 0, self.far, _FAR_PORT, (("a", "b"),), host="far")
        self.udp._remote.open_flow(self.program, self.four_tuple(_CLIENT_PORT), peer, 0.0)

    def remove_member(self) -> None:
        self.is_member = False
        self.bench.table.set_relay("far", None)

    def rotate_keys(self) -> None:
        self.keys = (self.rng.randbytes(32), *self.keys)
        self.udp.join(LocalNode("near", self.host, keys=self.keys[: self.rng.choice((1, 2))]))

    def change_path(self) -> None:
        allowed = self.rng.choice((1232, 1472, 1472, 8972))
        self.relays._paths._paths[self.host] = _Path(PathLimit(allowed, self.rng.choice((1232, allowed)), inf))

    def change_device(self) -> None:
        self.program.mtu = self.rng.choice((1500, device.MTU))
        self.program.mac = self.rng.choice((b"", b"\2other"))

    def change(self) -> None:
        self.rng.choice(
            (
                *[self.connect] * 3,
                self.remove_member,
                self.rotate_keys,
                self.change_path,
                self.change_device,
                self.sockets.reverse,
                self.relays._new_epoch,
                lambda: self.udp.flows.port_closed(self.program.id, _SERVER_PORT),
                lambda: self.udp.retag(self.program, (("tag", "x" * self.rng.randrange(250)),)),
                # Without checksums, the kernel refuses batches.
                lambda: self.relays._socket.setsockopt(socket.SOL_SOCKET, _SO_NO_CHECK, self.rng.randrange(2)),
            )
        )()

    # ---- Input ----

    def payloads(self) -> list[bytes]:
        size = self.rng.choice(_SIZES)
        count = min(self.rng.choice((1, 4, 12, 70)), 1 + 40000 // (size + 1))
        return [self.rng.randbytes(self.rarely(self.rng.randint(0, size), size)) for _ in range(count)]

    def rarely(self, unusual, usual):
        return unusual if self.rng.random() < 0.04 else usual

    def damaged(self, data: bytes, span: int) -> bytes:
        at = self.rng.randrange(min(span, len(data)))
        flipped = data[:at] + bytes([data[at] ^ 1 << self.rng.randrange(8)]) + data[at + 1 :]
        return self.rng.choice((flipped, flipped, data[: at + 1], data[:-1], data + b"x"))

    def from_program(self) -> None:
        port = self.rng.choice((_SERVER_PORT, _CLIENT_PORT))
        link_size = device.LINK_HEADER_SIZE[self.kind]
        has_vnet = device.has_vnet_header(self.kind)
        for batch in udp_offload.group(self.payloads(), self.rng.choice((0, 9000)) if has_vnet else 0):
            sent = self.four_tuple(self.rarely(_SERVER_PORT, port))
            packet = packets.udp(*sent, b"".join(batch), self.rarely(0xBB, 2), with_checksum=False)
            offload = packets.deferred_checksum(packet, len(batch[0]) if batch[1:] else 0)
            link = device.V4_HEADER if len(sent.source) == 4 else device.V6_HEADER
            frame = (vnet.pack(offload, link_size) if has_vnet else b"") + link[:link_size] + packet
            headers_size = device.PREFIX_SIZE[self.kind] + offload.start + 8
            self.device.send(self.rarely(self.damaged(frame, headers_size), frame))

    def from_host(self) -> None:
        rng = self.rng
        ends = self.far, self.near, _FAR_PORT
        usual = Datagram(ANSWER, 2, self.relays.epoch, _FAR_EPOCH, 0, 0, *ends, _CLIENT_PORT, (), b"")
        if rng.randrange(2):
            usual = usual._replace(kind=DATA, instance=instance_number(1), port=_SERVER_PORT, party=self.party)
        variants = [
            usual._replace(traffic_class=0xBB),
            usual._replace(to=b"an older"),
            usual._replace(instance=instance_number(2)),
            usual._replace(kind=datagram.TELL),
        ]
        rings = KeyRing(self.keys[1:]), KeyRing(self.keys)
        is_split = rng.randrange(2)
        sent = [rng.choice(self.earlier)]
        for payload in self.payloads():
            half = len(payload) // 2
            halves = [(FIRST, payload[:half]), (REST, payload[half:])]
            for flag, part in halves if is_split or len(payload) > 65000 else [(0, payload)]:
                self.counter += self.rarely(rng.choice((2, 64, 9000)), 1)
                fields = self.rarely(rng.choice(variants), usual)
                fields = fields._replace(kind=fields.kind | flag, counter=self.counter, payload=part)
                packet = datagram.encode(fields, self.rarely(*rings))
                sent += self.rarely([self.damaged(packet, rng.choice((120, 65535)))], [])
                sent.insert(self.rarely(-1, len(sent)), packet)
                sent += self.rarely(sent[-rng.randint(1, 3) :], []) if len(part) < 9000 else []
        self.earlier = sent
        for batch in udp_offload.group(sent, rng.choice((0, 9000))):
            udp_offload.send(self.sockets[self.rarely(1, 0)], batch, self.relays.address)

    def send_answer(self, epoch: bytes, port: int = _CLIENT_PORT) -> None:
        self.counter += 1
        answer = Datagram(ANSWER, 0, epoch, _FAR_EPOCH, self.counter, 0, self.far, self.near, _FAR_PORT, port, (), b"")
        self.sockets[0].sendto(datagram.encode(answer, KeyRing(self.keys)), self.relays.address)

    # ---- Output ----

    def counts(self) -> dict[str, int]:
        return counters.read(str(self.folder / "counters"))

    def settle(self) -> tuple[list, ...]:
        """Let the relay handle its input. Return what the program and each socket of the other host have received."""
        frames, *by_socket = received = [], [], []
        while True:
            for sock, found in zip(self.sockets, by_socket, strict=True):
                sock.sendto(b"end", sock.getsockname())  # it arrives after all that this processor has sent
                found += map(self.decoded, iter(lambda sock=sock: sock.recv(65535), b"end"))
            with suppress(BlockingIOError):
                while True:
                    frames += self.segments(device.read_frame(self.device.fileno()))
            if (
                not select.select([self.bench.relay._loop], [], [], 0)[0]
                and not self.bench.relay._queues[self.program].frames
            ):
                return received
            self.bench.turn()

    def decoded(self, packet: bytes) -> Datagram:
        found = datagram.verify(packet, KeyRing(self.keys[:1]), _FAR_EPOCH, self.windows)
        assert found.sender == self.relays.epoch
        return found._replace(sender=b"")

    def segments(self, frame: bytes) -> list[bytes]:
        """Return a frame's datagrams, each with its link header."""
        ip_offset = device.PREFIX_SIZE[self.kind]
        link_size = device.LINK_HEADER_SIZE[self.kind]
        offload = vnet.unpack(frame, link_size) if device.has_vnet_header(self.kind) else vnet.FINISHED
        packet = packets.parse(frame[ip_offset:], offload)
        if packet.is_fragment:  # its identification differs
            return [packet.transport]
        if offload.start:
            payload = b"".join(packet.payloads)
            assert frame.startswith(vnet.pack(offload, link_size))
            assert packet.raw == packets.udp(
                *packet.four_tuple, payload, packets.traffic_class(packet), with_checksum=False
            )
        return [frame[ip_offset - link_size : ip_offset] + each for each in batches.segment(packet.raw, offload)]


def play(seed: int, without: str) -> tuple[list, dict[str, int]]:
    """Return the results of each step, and the relay's counters."""
    features.leave_out(without)
    with ExitStack() as stack:
        history = History(stack, seed)
        results = []
        for _ in range(_STEPS):
            started = time.monotonic()
            history.rng.choice((history.from_program, history.from_host) * 2 + (history.change,))()
            received = history.settle()
            used_flows = [flow.keys[0] for flow in history.udp.flows.all() if flow.peer and flow.last_seen >= started]
            results.append([*chain(*map(enumerate, received)), used_flows])
        return results, history.counts() | {"denied": 0}  # a denial is cached for a time


def check_fairness() -> None:
    """However much waits in either direction, the core returns to the event loop after one turn's worth."""
    features.leave_out("")
    with ExitStack() as stack:
        history = History(stack, 4)
        for count in (3, 2 * PACKET_BUDGET):
            history.settle()
            before = history.counts()["core_datagrams"]
            for _ in range(count):
                history.device.send(packets.udp(*history.four_tuple(_CLIENT_PORT), b""))
                history.send_answer(history.relays.epoch)
            history.bench.turn()
        assert PACKET_BUDGET <= history.counts()["core_datagrams"] - before <= 2 * PACKET_BUDGET


def check_other_source() -> None:
    """An admitted header counts only from the address that Python has checked."""
    features.leave_out("")
    with ExitStack() as stack:
        history = History(stack, 4)
        for _ in history.sockets:
            history.send_answer(history.relays.epoch)
            history.send_answer(history.relays.epoch)
            history.settle()
            history.sockets.reverse()
        assert history.counts()["core_datagrams"] == 2


def check_new_epoch() -> None:
    """An admitted header is stale in the next epoch, even if its sender has a window there."""
    features.leave_out("")
    with ExitStack() as stack:
        history = History(stack, 4)
        old_epoch = history.relays.epoch
        history.send_answer(old_epoch)
        history.settle()
        history.relays._new_epoch()
        history.send_answer(history.relays.epoch, port=9)
        history.send_answer(old_epoch)
        history.settle()
        assert history.counts()["udp_stale"] == 1


def fuzz(seconds: float, first: int) -> None:
    os.sched_setaffinity(0, [random.choice(list(os.sched_getaffinity(0)))])
    check_fairness()
    check_other_source()
    check_new_epoch()
    seed = first
    until = time.monotonic() + seconds
    totals = {"": Counter(), features.UDP_CORE: Counter()}
    while seed < first + _MIN_SEEDS or time.monotonic() < until:
        expected, expected_counts = play(seed, features.UDP_BATCHES)
        for without, total in totals.items():
            results, counts = play(seed, without)
            total.update(counts)
            for step in range(_STEPS):
                for got, wanted in zip_longest(results[step], expected[step]):
                    assert got == wanted, (
                        f"seed {seed}, step {step}, without {without!r}:\n{got!r:.500}\n{wanted!r:.500}"
                    )
            differences = (counts | {"core_datagrams": 0, "udp_batched": 0}).items() ^ expected_counts.items()
            assert not differences, f"seed {seed}, without {without!r}: {differences}"
        seed += 1
    with_core, without_core = totals.values()
    print(f"datagram seeds {first} to {seed}: {dict(+with_core)}", flush=True)
    assert with_core["core_datagrams"] > with_core["udp_sent"]
    assert not without_core["core_datagrams"]
    for total in totals.values():
        assert all(total[f"udp_{name}"] for name in ("batched", "forged", "replayed", "stale", "malformed"))
