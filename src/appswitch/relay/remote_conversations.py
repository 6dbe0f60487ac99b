"""Conversations between programs of different hosts: relay to relay, both of which ask policy."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import islice
from random import Random
from typing import TYPE_CHECKING

from appswitch.header import datagram
from appswitch.header.datagram import Datagram
from appswitch.linux import device
from appswitch.model.address import is_loopback, is_v4
from appswitch.model.identity import vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import remote_client
from appswitch.model.routing import balance
from appswitch.model.routing.affinity import FAILING
from appswitch.model.routing.decision import Reach
from appswitch.model.routing.resolve import arrives
from appswitch.model.service import UDP, PeerEndpoint, Service, program_of
from appswitch.relay import packets
from appswitch.relay.affinity import Affinity
from appswitch.relay.conntrack import Change, Flows, Hop, free_port
from appswitch.relay.host_socket import OtherHost, PeerRelays
from appswitch.relay.listener_queries import ABOUT_TCP, listens
from appswitch.relay.packets import Packet, Reason, packed
from appswitch.relay.program import Program, Write
from appswitch.relay.receiver_queries import QUESTION
from appswitch.table.codec import service_key
from appswitch.table.outcomes import Outcomes

if TYPE_CHECKING:
    from appswitch.dns.forward import Stats
    from appswitch.table.store import Table

#: Whose the hops of other hosts' datagrams are: their keys begin with the life of the relay that sends them.
OTHERS = "@"
#: Conversations that one other host may have begun at a time, and seconds for which a denial is remembered.
_MOST, DENIED = 16384, 1.0
#: Programs of one virtual IP that are asked whether they take a datagram.
ASKED = 256
_WHOLE_V6 = device.MTU - 40 - 8
_REASONS = {datagram.NOBODY: Reason.PORT, datagram.DENIED: Reason.POLICY}
_KINDS = {Reason.PORT: datagram.NOBODY, Reason.NOBODY: datagram.NOBODY, Reason.POLICY: datagram.DENIED}


class RemoteConversations:
    """Shares the `flows` with Datagrams. `deliver` writes a packet to a program, `refuse` an ICMP error about one."""

    def __init__(
        self,
        flows: Flows,
        hosts: PeerRelays,
        table: Table,
        stats: Stats,
        outcomes: Outcomes,
        programs: Callable[[bytes], Iterable[Program]],
        by_number: Callable[[int], Program | None],
        deliver: Write,
        refuse: Callable[[Program, Packet, Reason], None],
        random: Random,
        affinity: Affinity,
    ) -> None:
        self._by_number, self._affinity = by_number, affinity
        self._flows, self._hosts, self._table, self._stats, self._outcomes = flows, hosts, table, stats, outcomes
        self._programs, self._deliver, self._refuse, self._random = programs, deliver, refuse, random
        #: Called with what other hosts say to questions (`who_takes`).
        self.told: Callable[[Datagram, float], None] = lambda found, now: None

    # ---- of a program here ----

    def begin(self, program: Program, packet: Packet, key: bytes, row: Service, reach: Reach, now: float) -> Hop:
        """A conversation with an instance on another host that the table tells of."""
        who = program.identity
        assert who is not None
        ends = reach.source, 0, reach.destination, packet.port
        away = OtherHost(row.real, row.epoch, datagram.DATA, row.instance, *ends, who.tags, service_key(row))
        away.version, away.failing = self._table.version(), row.state in FAILING
        access = self._table.policy.access()
        away.party = access.party_for(row.host, who)
        hop = self.lead(program, packet, key, away, now)
        hop.flow.allowed = program, access.party(row), packet.port
        return hop

    def lead(self, program: Program, packet: Packet, key: bytes, away: OtherHost, now: float) -> Hop:
        """A conversation with that other end, or one more; the port by which the program is shown is chosen here."""
        source_port, port = struct.unpack_from("!HH", packet.raw, packet.at)
        flow = self._flows.begin(program.id, now)
        others = self._flows.hops(OTHERS)

        def back(shown: int) -> bytes:
            return away.life + _key(away.destination, away.port, away.source, shown)

        shown_port = free_port(source_port, lambda shown: back(shown) in others, self._random)
        flow.peer = away = replace(away, source_port=shown_port)
        if away.host and program.identity is not None:
            away.party = self._table.policy.access().party_for(away.host, program.identity)
        hop = self._flows.lead(flow, program.id, key, away)
        change = Change(packet.destination, port, packet.source, source_port)
        self._flows.lead(flow, OTHERS, back(shown_port), program, change, answers=True)
        self._stats.add("conversations")
        return hop

    def is_there(self, away: OtherHost) -> bool:
        """Is the instance at the other end still what the table tells of? Updates `away.failing`."""
        if not away.row and not away.host:
            return not away.provisional
        version = self._table.version()
        if version != away.version:
            place: PeerEndpoint | None = None
            if away.host:
                place = self._table.relay(away.host)
                rows, _ = self._table.lookup(vip_behind(away.destination), away.port, UDP)
                instance = away.host, program_of(away.instance)
                away.failing = any((row.host, row.program) == instance and row.state in FAILING for row in rows)
            elif (row := self._table.service(away.row)) is not None:
                place, away.failing = PeerEndpoint(row.real, row.epoch), row.state in FAILING
            if place != (away.address, away.life):
                return False
            away.version = version
        return True

    def send(self, away: OtherHost, payload: bytes, traffic_class: int) -> None:
        """A program's datagram to the other end."""
        self._hosts.send(away, payload, traffic_class)

    def complain(self, away: OtherHost, reason: Reason) -> None:
        """The program here did not take what came from there."""
        if away.kind == datagram.ANSWER:
            self._hosts.send(away, b"", kind=_KINDS[reason])

    # ---- from other hosts ----

    def arrived(self, found: Datagram, address: tuple[str, int], now: float) -> None:
        """A datagram that another host of the cluster has sent."""
        if found.kind == datagram.ASK:
            self._answer(found, address)
            return
        if found.kind == datagram.TELL:
            self.told(found, now)
            return
        key = _key_of(found)
        hop = self._flows.find(OTHERS, key, now)
        if found.kind in _REASONS:
            if hop is not None:
                self._tell(hop, _REASONS[found.kind])
            return
        if hop is not None and _is_for_another(found, hop):
            self._flows.drop(hop.flow)
            hop = None
        if hop is None:
            hop = self._answered(found, address, key, now)
            if hop is None and found.kind == datagram.DATA:
                hop = self._open(found, address, key, now)
            if hop is None:
                return
        elif isinstance(hop.flow.peer, OtherHost):
            hop.flow.peer.address = address
        change = hop.change
        if change is None:
            self._hosts.send(hop.flow.peer, b"", kind=datagram.DENIED)
            return
        # As a kernel does: what is longer than the device's packets goes in fragments, summed.
        cut = len(change.source) == 16 and len(found.payload) > _WHOLE_V6
        packet = packets.udp(
            change.source,
            change.source_port,
            change.destination,
            change.port,
            found.payload,
            found.traffic_class,
            summed=cut,
        )
        if packet is None:  # sent by IPv6, which has room for more, and taken by IPv4
            self._stats.add("udp_too_long")
            return
        self._stats.add("datagrams")
        if cut:
            for each in packets.halves(packet, self._random.getrandbits(32)):
                self._deliver(hop.to, each)
        else:
            self._deliver(hop.to, packet, packets.unsummed(packet))

    def _open(self, found: Datagram, address: tuple[str, int], key: bytes, now: float) -> Hop | None:
        """A conversation that a client elsewhere begins; None when it may not, which its host is told."""
        back = _back(found, address, datagram.ANSWER)
        program, reason = self._server(found)
        owner = OTHERS + found.sender.hex()
        if program is None:
            if reason is Reason.POLICY:  # remembered for a while, so that it is not written down for each datagram
                flow = self._flows.begin(owner, now, DENIED, _MOST)
                flow.peer = back
                return self._flows.lead(flow, OTHERS, key, None)
            self._hosts.send(back, b"", kind=_KINDS[reason])
            return None
        source, here = packed(found.source), program.local(found.destination)
        taken = self._flows.hops(program.id)

        def answers(shown: int) -> list[bytes]:
            return [own + source + struct.pack("!HH", found.port, shown) for own in program.answers_from(here)]

        def is_taken(answer: bytes) -> bool:
            hop = taken.get(answer)
            if hop is None or (isinstance(hop.to, OtherHost) and _is_former(hop.to, back)):
                return False
            # After a restart, an answer that came before the client's next datagram was taken for a new conversation.
            return isinstance(hop.to, Program) or not self._affinity.answered_before(program, answer)

        shown_port = free_port(found.source_port, lambda shown: any(map(is_taken, answers(shown))), self._random)
        usual = answers(shown_port)[0]
        back.provisional = self._affinity.pinned(program, usual) is not None
        if back.provisional and usual in taken:
            self._affinity.release(taken[usual].flow)
        flow = self._flows.begin(owner, now, most=_MOST)
        flow.peer, flow.allowed = back, (_sender(found), program, found.port)
        hop = self._flows.lead(flow, OTHERS, key, program, Change(source, shown_port, here, found.port))
        for answer in answers(shown_port):
            self._flows.lead(flow, program.id, answer, back, answers=not back.provisional)
        self._affinity.pin_answers(flow, program, usual)
        return hop

    def _answered(self, found: Datagram, address: tuple[str, int], key: bytes, now: float) -> Hop | None:
        """One with whom a program here talks answers from another port; None: it does not talk with him."""
        beside = self._beside(found)
        if beside is None or beside.change is None:
            return None
        program, change = beside.to, beside.change
        asked: OtherHost = beside.flow.peer
        row = self._table.service(asked.row) if asked.row else None
        host = asked.host if row is None else row.host
        away = replace(asked, address=address, port=found.source_port, row=b"", host=host, version=0)
        taken = self._flows.hops(program.id)

        def answer(shown: int) -> bytes:
            return change.destination + change.source + struct.pack("!HH", change.port, shown)

        shown_port = free_port(found.source_port, lambda shown: answer(shown) in taken, self._random)
        flow = self._flows.begin(OTHERS + found.sender.hex(), now, most=_MOST)
        flow.peer, flow.allowed = away, beside.flow.allowed
        hop = self._flows.lead(flow, OTHERS, key, program, change._replace(source_port=shown_port))
        self._flows.lead(flow, program.id, answer(shown_port), away)
        return hop

    def _beside(self, found: Datagram) -> Hop | None:
        """How a program here gets the answers of him who has sent this from another port, if it may have it."""
        beside = self._flows.beside(OTHERS, _key_of(found))
        # An answer tells no tags: policy was asked when the program began to talk with him.
        if beside is None or found.kind == datagram.ANSWER:
            return beside
        access = self._table.policy.access()
        asked: OtherHost = beside.flow.peer
        return (
            beside
            if access.verdict(access.party(beside.to.identity), _sender(found), asked.port, UDP).allowed
            else None
        )

    def _server(self, found: Datagram) -> tuple[Program | None, Reason]:
        """The program that a client's datagram is for, if it may have it; else why not."""
        program = self._by_number(program_of(found.instance))
        # A gateway may name the IPv4 address of a program with an IPv6 virtual IP; `arrives` checks that.
        if program is None or not (_is_from_outside(found) or program in self._programs(found.destination)):
            return None, Reason.PORT
        refused = self._refuses(program, found)
        if refused is None:
            return program, Reason.PORT
        reason, rule = refused
        if reason is Reason.NOBODY:
            self._stats.add("udp_misdirected")
        elif reason is Reason.POLICY:
            self._note(program, found, rule)
        return None, reason

    def _refuses(self, program: Program, found: Datagram) -> tuple[Reason, str] | None:
        """Why this program does not get a client's datagram (NOBODY: not for it), and the rule; None: it does."""
        if program.identity is None:
            return Reason.NOBODY, ""
        row = program.row(found.port, found.destination)
        if any(map(is_loopback, (found.source, found.destination))):
            return Reason.NOBODY, ""  # neither leaves its host
        if is_v4(found.source) != is_v4(found.destination):
            return Reason.NOBODY, ""
        if not arrives(row, found.source, found.destination, found.port, found.party):
            return Reason.NOBODY, ""
        here = program.local(found.destination)
        if not program.takes(packed(found.source), found.source_port, here, found.port):
            return Reason.PORT, ""
        access = self._table.policy.access()
        verdict = access.verdict(_sender(found), access.party(program.identity), found.port, UDP)
        self._outcomes.audit(verdict, _sender(found), 0, row.label, (found.destination, found.port))
        return None if verdict.allowed else (Reason.POLICY, verdict.rule)

    def _note(self, program: Program, found: Datagram, rule: str) -> None:
        """Policy forbids this."""
        assert program.identity is not None
        client = self._outcomes.named(_sender(found), found.source)
        self._outcomes.denied(client, program.identity.label, (found.destination, found.port), rule)

    def _answer(self, found: Datagram, address: tuple[str, int]) -> None:
        """Another host asks who takes such datagrams."""
        back = _back(found, address, datagram.TELL)
        if len(found.payload) == ABOUT_TCP:
            there = listens(self._table, found.destination, found.port)
            self._hosts.send(back, found.payload + bytes([datagram.DATA if there else datagram.NOBODY]))
            return
        if len(found.payload) != QUESTION.size:
            return
        said = [(each, self._refuses(each, found)) for each in islice(self._programs(found.destination), ASKED)]
        takers = [program.row(found.port, found.destination) for program, refused in said if refused is None]
        # Without those whose claim to the address is barred (`table.claims`).
        rows = self._table.lookup(vip_behind(found.destination), found.port, UDP, more=takers)[0]
        takers = balance.usable([row for row in rows if not row.remote and not row.cookie])
        denied = [(each, refused[1]) for each, refused in said if refused and refused[0] is Reason.POLICY]
        verdict = datagram.NOBODY
        if (beside := self._beside(found)) is not None:
            verdict, back.instance = datagram.DATA, beside.to.row(0, found.destination).instance
        elif takers:
            verdict, back.instance = datagram.DATA, self._random.choice(takers).instance
        elif denied:
            verdict = datagram.DENIED
            self._note(denied[0][0], found, denied[0][1])
        self._hosts.send(back, found.payload + bytes([verdict]))

    def _tell(self, hop: Hop, reason: Reason) -> None:
        """The other end has refused what a program here sent."""
        back = hop.change
        assert back is not None
        sent = packets.udp(back.destination, back.port, back.source, back.source_port, b"")
        packet = packets.parse(sent) if sent is not None else None
        if packet is not None:
            self._refuse(hop.to, packet, reason)
        self._flows.drop(hop.flow)


def _back(found: Datagram, address: tuple[str, int], kind: int) -> OtherHost:
    """The way back to who sent this."""
    return OtherHost(address, found.sender, kind, 0, found.destination, found.port, found.source, found.source_port, ())


def _sender(found: Datagram) -> Party:
    return remote_client(found.party, found.source, found.tags, found.destination)


def _is_from_outside(found: Datagram) -> bool:
    return found.party is not None and found.party.outside


def _key_of(found: Datagram) -> bytes:
    """A client from outside has no part in the conversations of a program with the same address."""
    mark = b"outside" if _is_from_outside(found) else b""
    return found.sender + mark + _key(found.source, found.source_port, found.destination, found.port)


def _key(source: bytes, source_port: int, destination: bytes, port: int) -> bytes:
    return source + destination + struct.pack("!HH", source_port, port)


def _is_for_another(found: Datagram, hop: Hop) -> bool:
    """Whether the client has failed over from one instance on this host to another."""
    return found.kind == datagram.DATA and hop.to is not None and program_of(found.instance) not in (0, hop.to.id)


def _is_former(old: OtherHost, new: OtherHost) -> bool:
    """Is it the same client, known from an earlier life of its host's relay?"""
    same = (old.address[0], old.destination, old.port) == (new.address[0], new.destination, new.port)
    return same and old.life != new.life
