"""Who may reach a program's loopback from another host, and what happens to a datagram that comes back."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.identity import Claim, Identity
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Access
from appswitch.peer.header import scoped_loopback
from appswitch.peer.header.datagram import DATA, NOBODY, Datagram
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.other_hosts.returned_datagrams import MAX_ROUNDS, ReturnedDatagrams, error_payload
from appswitch.relay.packets.packets import FourTuple
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.receivers import Destination, Receivers

VIP = pack("10.0.0.1")
OTHER_VIP = pack("10.0.0.2")
OWN_LOOPBACK = scoped_loopback.encode(LOOPBACK4, VIP)
DATAGRAM = Datagram(DATA, 0, b"", b"", 1, 0, OWN_LOOPBACK, OWN_LOOPBACK, 1000, 80, (), b"", Party("web", VIP))


@pytest.fixture
def program() -> RelayProgram:
    made = RelayProgram.__new__(RelayProgram)
    identity = Identity("web", VIP, (), 0)
    made.id = 1
    vars(made).update(balance="", since=0.0, weight=1, identity=identity, diag=None, container=None)
    return made


def receives(program: RelayProgram, **changes: object) -> bool:
    table = SimpleNamespace(policy=SimpleNamespace(access=Access))
    remote = SimpleNamespace(_outcomes=SimpleNamespace(audit=lambda *_: None), _table=table)
    return RemoteConversations._check_receiver(remote, program, DATAGRAM._replace(**changes)) is None


def may_ask(program: RelayProgram, address: bytes, owner: str = "web") -> bool:
    table = SimpleNamespace(claims=lambda vip: [Claim(owner, vip, 0, host="other")])
    return Receivers(table, {}).may_ask(program, Destination.of(program, address))


@pytest.mark.parametrize("text", ["127.0.0.1", "127.255.3.4", "::1"])
def test_a_scoped_address_has_a_meaning_for_one_virtual_ip(text: str) -> None:
    scoped = scoped_loopback.encode(pack(text), VIP)
    assert scoped_loopback.decode(scoped, VIP) == pack(text)
    assert scoped_loopback.decode(scoped, OTHER_VIP) is None


def test_only_its_own_virtual_ip_reaches_a_loopback(program: RelayProgram) -> None:
    assert receives(program)
    assert receives(program, source=VIP)
    assert not receives(program, source=OTHER_VIP)
    assert not receives(program, source=scoped_loopback.encode(LOOPBACK4, OTHER_VIP))
    assert not receives(program, destination=VIP, party=outsider(VIP))


def test_a_private_loopback_stays_in_its_container(program: RelayProgram) -> None:
    program.container = SimpleNamespace(private=True, exclusive=False)
    assert not receives(program)
    assert not may_ask(program, LOOPBACK4)
    assert receives(program, source=VIP, destination=VIP)
    assert may_ask(program, VIP)
    program.container.exclusive = True
    assert not may_ask(program, VIP)


@pytest.mark.security
def test_strangers_with_the_same_address_share_no_loopback(program: RelayProgram) -> None:
    assert may_ask(program, LOOPBACK4)
    assert not may_ask(program, LOOPBACK4, owner="winner")
    program.identity = replace(program.identity, named=False)
    assert not may_ask(program, LOOPBACK4)
    assert not receives(program)


def test_a_returned_datagram_is_routed_again_but_not_forever(program: RelayProgram) -> None:
    returned = ReturnedDatagrams()
    hop = SimpleNamespace(to=program, rewrite=FourTuple(VIP[12:], 80, VIP[12:], 1000))
    assert returned.recover(DATAGRAM._replace(kind=NOBODY), b"key", hop, 0.0) is None
    error = DATAGRAM._replace(kind=NOBODY, payload=error_payload(DATAGRAM))
    for _ in range(MAX_ROUNDS):
        _, packet = returned.recover(error, b"key", hop, 0.0)
        assert (packet.four_tuple, packet.payloads) == (hop.rewrite.reversed(), [b""])
    assert returned.recover(error, b"key", hop, 0.0) is None
