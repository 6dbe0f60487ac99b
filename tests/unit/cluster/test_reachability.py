"""Only a failed handshake behind NAT counts as a sign that a host cannot be reached."""

import asyncio
import json
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from appswitch.cluster.router import reachability
from appswitch.cluster.router.membership import HostAddresses

OUTER = "192.0.2.3"


def answer(sock, source, **changes):
    """Return the answer to a member whose gossip port is this socket."""
    address, port = sock.getsockname()[:2]
    members = Mock()
    members.node.members.return_value = [SimpleNamespace(name="laptop", address=address, port=port)]
    question = json.dumps({"name": "laptop", "address": address, "bind": address} | changes).encode()
    return json.loads(asyncio.run(reachability.Reachability(members, Mock(), Mock()).answer(question, source)))


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_a_host_is_reached_even_if_it_never_accepts_and_the_member_runs_late(monkeypatch, family, address):
    monkeypatch.setattr(reachability, "_HANDSHAKE_TIMEOUT", 0)
    with socket.socket(family) as sock:
        sock.bind((address, 0))
        assert not answer(sock, OUTER)["reached"]
        assert answer(sock, address)["reached"], "there is no NAT"
        sock.listen()
        assert answer(sock, OUTER)["reached"]


@pytest.mark.security
@pytest.mark.parametrize("changes", [{"name": "other"}, {"address": "127.0.0.2"}, {"address": []}])
def test_only_a_members_listed_address_is_tried(changes):
    with socket.create_server(("127.0.0.1", 0)) as sock:
        assert answer(sock, OUTER, **changes) == {}


def test_a_missing_answer_changes_nothing_and_the_problem_ends_with_its_reporter():
    members = Mock()
    members.node.local = SimpleNamespace(name="laptop", address="10.0.0.2", port=1, incarnation=1)
    members.others.return_value = [SimpleNamespace(name="seed", address="", port=1)]
    reports = []
    checker = reachability.Reachability(members, Mock(here=HostAddresses("10.0.0.2", "10.0.0.2")), reports.append)

    def problems_after(*answers):
        members.node.queries.ask = AsyncMock(side_effect=answers)
        for _ in answers:
            asyncio.run(checker.check())
        return [bool(report.problem) for report in reports]

    unusable = TimeoutError(), b"{}", b"no JSON", b'{"reached": false, "source": "no address"}'
    assert problems_after(*unusable) == []
    assert problems_after(json.dumps({"reached": False, "source": OUTER}).encode(), *unusable) == [True]
    members.others.return_value = []
    assert problems_after(None) == [True, False]
