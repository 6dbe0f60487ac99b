"""What the relay checks before it replies to a ping for a program, or believes another host's answer."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from appswitch.model.address import pack
from appswitch.model.identity import Claim, Identity
from appswitch.model.policy.party import Party
from appswitch.model.routing.route import Caller
from appswitch.model.service import PeerEndpoint
from appswitch.peer.header import datagram
from appswitch.relay.ping.names import NameDecisions, PingedName
from appswitch.relay.ping.other_hosts import MARKER, PingQueries
from appswitch.relay.program import RelayProgram
from appswitch.table.containers import name_visibility
from appswitch.table.store import Table

pytestmark = pytest.mark.security
WEB = pack("100.64.1.2")
CLIENT = Identity("client", pack("100.64.1.3"), (), 0)
EPOCH, ADDRESS = b"far-away", ("192.0.2.2", 7000)


@pytest.fixture
def table(tmp_path):
    """A table in which the host `far` has the name `web`."""
    with closing(Table(str(tmp_path))) as made:
        made.apply_host_claims("far", {WEB: [Claim("web", WEB, 0, stamp=1, host="far")]})
        made.set_relay("far", PeerEndpoint(ADDRESS, EPOCH))
        yield made


def client():
    return Mock(id=1, caller=Caller(CLIENT))


def test_only_the_host_that_was_asked_can_answer(table):
    names, relays, results = NameDecisions(table, {}), Mock(), []
    queries = PingQueries(Mock(), relays, table, names, Mock())
    hosts = names.for_program(client(), PingedName(WEB))
    assert queries.ask(client(), PingedName(WEB), hosts, results.append)
    answer = relays.send.call_args.args[1] + bytes([datagram.DATA])
    for sender, expected in ((b"stranger", []), (EPOCH, hosts), (EPOCH, hosts)):
        queries.on_datagram(Mock(kind=datagram.TELL, sender=sender, payload=answer), ADDRESS)
        assert results == expected


@pytest.mark.parametrize(("size", "answers"), [(0, 0), (7, 1), (8, 0)])
def test_a_malformed_query_gets_no_answer(table, size, answers):
    relays = Mock()
    queries = PingQueries(Mock(), relays, table, NameDecisions(table, {}), Mock())
    fields = {"source": CLIENT.vip, "destination": WEB, "party": None, "tags": (), "instance": 0}
    queries.on_datagram(Mock(kind=datagram.ASK, payload=MARKER + bytes(size), **fields), ADDRESS)
    assert relays.send.call_count == answers


@pytest.mark.parametrize(("name", "replies"), [("web", True), ("rival", False)])
def test_a_program_that_has_lost_the_address_does_not_reply(table, name, replies):
    table.set_claims(WEB, [Claim(name, WEB, 0 if replies else 1000)])
    local = Mock(id=2, identity=Identity(name, WEB, (), 0 if replies else 1000))
    local.service_row = lambda *arguments: RelayProgram.service_row(local, *arguments)
    decision = NameDecisions(table, {WEB: [local]}).for_other_host(Party("client", CLIENT.vip), PingedName(WEB))
    assert bool(decision) == replies


@pytest.mark.parametrize(("is_local", "hosts"), [(False, ["far"]), (True, [])])
def test_a_containers_local_service_is_not_pinged_on_another_host(table, monkeypatch, is_local, hosts):
    monkeypatch.setattr(name_visibility, "stays_on_host", lambda *_: is_local)
    decision = NameDecisions(table, {}).for_program(client(), PingedName(WEB))
    assert [each.server.host for each in decision] == hosts
