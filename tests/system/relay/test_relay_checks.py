"""The edges of packets, and the sources that a program may use."""

import ipaddress
import struct
from types import SimpleNamespace

from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.peer.header.datagram import DATA, Datagram
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Reason
from appswitch.relay.packets.readdress import parse_icmp_error
from appswitch.relay.program import RelayProgram

HERE, THERE = b"\xfd" + b"\1" * 15, b"\xfd" + b"\2" * 15


def ipv6(protocol: int, body: bytes) -> packets.Packet:
    packet = packets.parse(struct.pack("!IHBB", 6 << 28, len(body), protocol, 64) + HERE + THERE + body)
    assert packet is not None
    return packet


def test_an_ipv6_header_alone_is_a_packet() -> None:
    assert ipv6(59, b"").transport == b""


def test_an_extension_header_is_as_long_as_it_says() -> None:
    options = bytes([packets.UDP, 1]) + bytes(14)
    assert ipv6(60, options + b"what follows").transport == b"what follows"


def test_only_destination_unreachable_is_parsed_as_an_icmp_error() -> None:
    rest = bytes(7) + packets.udp(THERE, 1, HERE, 2, b"x")
    assert parse_icmp_error(ipv6(packets.ICMPV6, b"\1" + rest)) is not None
    assert parse_icmp_error(ipv6(packets.ICMPV6, b"\x80" + rest)) is None
    assert parse_icmp_error(ipv6(packets.UDP, b"\1" + rest)) is None


def test_a_program_sends_from_its_own_and_from_local_addresses_alone() -> None:
    program = SimpleNamespace(addresses={bytes([10, 0, 0, 1])})
    allowed = ["10.0.0.1", "127.0.0.9", "fe80::1", "::1"]
    for text in [*allowed, "10.0.0.2", "254.128.0.1", "7f00::1", "fd80::1", "fec0::1"]:
        assert RelayProgram.may_send_from(program, ipaddress.ip_address(text).packed) == (text in allowed), text


def test_another_hosts_datagram_needs_an_identity_a_socket_and_no_loopback() -> None:
    program = RelayProgram.__new__(RelayProgram)
    program.id, program.balance, program.since, program.weight = 1, "", 0.0, 1
    program.identity = Identity("web", THERE, (), 0)
    program.diag = SimpleNamespace(has_receiver=lambda *ends: ends[-1] == 80)
    remote = SimpleNamespace(
        _outcomes=SimpleNamespace(audit=lambda *_: None), _table=SimpleNamespace(policy=SimpleNamespace(access=Access))
    )

    def refusal(**changes: object) -> object:
        said = Datagram(DATA, 0, b"", b"another!", 1, 1 << 24, HERE, THERE, 1000, 80, (), b"", Party("", HERE))
        return RemoteConversations._check_receiver(remote, program, said._replace(**changes))

    assert refusal() is None
    assert refusal(party=None) == (Reason.HOST, "")
    assert refusal(port=81) == (Reason.PORT, "")
    assert refusal(source=pack("::1")) == (Reason.HOST, "")
    assert refusal(source=pack("::1"), destination=pack("::1")) == (Reason.HOST, "")
    assert refusal(source=pack("10.0.0.1")) == (Reason.HOST, "")
    program.identity = None
    assert refusal() == (Reason.HOST, "")


def test_a_fragment_header_without_offset_or_more_is_a_whole_packet() -> None:
    packet = ipv6(44, bytes([59]) + bytes(7))
    assert (packet.is_fragment, packet.transport) == (False, b"")
