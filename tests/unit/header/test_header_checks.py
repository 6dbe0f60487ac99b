"""Headers that are wrong in one thing are refused for that thing."""

import pytest

from appswitch.model.policy.party import Party
from appswitch.peer.header import connection, datagram, egress, proxy2
from appswitch.peer.header.keys import MAC_SIZE
from appswitch.peer.header.party import MAX_PARTY_SIZE
from appswitch.peer.header.refused import MalformedHeader
from appswitch.peer.header.window import Windows
from unit.header.datagrams import GOOD, LIFE, RING
from unit.header.identities import CLIENT, row

pytestmark = pytest.mark.security

PARTY = Party("client", CLIENT, (), 1000, "ann", "a")


def test_a_members_datagram_of_an_unknown_version_or_kind_is_refused() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(datagram, "VERSION", datagram.WITH_PARTY + 1)
        later = datagram.encode(GOOD, RING)
    for data in (later, datagram.encode(GOOD._replace(kind=200), RING)):
        with pytest.raises(MalformedHeader, match="of this version"):
            datagram.verify(data, RING, LIFE, Windows())


def test_a_members_datagram_that_ends_within_its_tags_is_refused() -> None:
    data = datagram.encode(GOOD._replace(payload=b""), RING)
    head, body = data[:7], data[7 + MAC_SIZE : -1]
    with pytest.raises(MalformedHeader, match="beyond the datagram"):
        datagram.verify(head + RING.first.mac(head + body) + body, RING, LIFE, Windows())


@pytest.mark.parametrize("text", [b"group", b"group=", b"=1", b"a=1,"])
def test_half_a_tag_is_refused(text: bytes) -> None:
    with pytest.raises(MalformedHeader, match="key=value"):
        connection.parse_tags(text)


def test_a_short_proof_is_not_compared() -> None:
    *ends, fields = proxy2.decode(connection.Sender(bytes).write(RING, row(), CLIENT, 1, row().vip, 80, (), PARTY))
    *others, (kind, proof) = fields
    data = proxy2.encode(*ends, b"".join(proxy2.field(*field) for field in [*others, (kind, proof[:1])]))
    with pytest.raises(MalformedHeader, match="end with its proof"):
        connection.verify(data, RING, row(), Windows())


def test_a_header_cannot_describe_two_clients() -> None:
    *ends, fields = proxy2.decode(connection.Sender(bytes).write(RING, row(), CLIENT, 1, row().vip, 80, (), PARTY))
    proof, tags, party, mac = (proxy2.field(*field) for field in fields)
    data = proxy2.encode(*ends, proof + tags + party + party + mac)[:-MAC_SIZE]
    with pytest.raises(MalformedHeader, match="two fields with the client's"):
        connection.verify(data + RING.first.mac(data), RING, row(), Windows())


def test_a_members_datagram_that_ends_within_its_attributes_is_refused() -> None:
    data = datagram.encode(GOOD._replace(payload=b"", party=PARTY), RING)
    head, body = data[:7], data[7 + MAC_SIZE : -1]
    with pytest.raises(MalformedHeader, match="attributes that reach beyond"):
        datagram.verify(head + RING.first.mac(head + body) + body, RING, LIFE, Windows())


def test_attributes_that_are_too_long_are_not_sent() -> None:
    with pytest.raises(ValueError, match=f"more than {MAX_PARTY_SIZE}"):
        datagram.encode(GOOD._replace(party=PARTY._replace(user="u" * MAX_PARTY_SIZE)), RING)


def test_a_gateways_reply_counts_only_when_it_is_complete() -> None:
    reply = b"\x0d\x04rule"
    assert [egress.read_reply(reply[:size]) for size in range(len(reply))] == [None] * len(reply)
    assert egress.read_reply(reply + b"data") == (13, "rule", len(reply))
