"""Who has a gateway's port, what is read of balancers and other hosts, and what users may ask for."""

from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.cli.commands import up
from appswitch.cli.parsing import options
from appswitch.cli.settings import sources, startup
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.gateway import limits
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.linux.sockets.splice import MAX_PIPES
from appswitch.model.address import pack
from appswitch.model.cluster.gateway import Gateway, GatewaySettings
from appswitch.model.identity import Claim, Refusal
from appswitch.model.options import publication
from appswitch.model.options.publication import ALL, GatewayPort, Publication
from appswitch.model.policy.party import Party
from appswitch.model.service import TCP, UDP
from appswitch.peer.header import balancer, proxy2
from appswitch.peer.header.refused import HeaderRefused, MalformedHeader, Missing, Truncated
from appswitch.switch.program_request import check_request
from appswitch.table.cluster import gateways
from appswitch.table.cluster.records import HostRecord
from appswitch.table.store import Table

EDGE = Gateway("edge", True, [(0, "*"), (7, "own-*")])


def wish(name, stamp=0, host="a", uid=0, at=ALL, proto=TCP):
    return Publication(host, 1, name, name.encode().ljust(16), uid, (at,), GatewayPort(443, 80, proto, stamp))


@given(st.permutations([wish("late", 3), wish("shop", 2, "z"), wish("shop", 4, "b"), wish("shop", 1, "c", uid=7)]))
def test_the_earliest_allowed_claim_has_the_port_with_its_services_instances(known):
    assert [each.host for each in publication.holders(EDGE, known)["443/tcp"]] == ["z", "b"]


def test_a_new_claim_comes_last_and_a_new_instance_inherits_its_rank():
    known = [wish("shop", 2), wish("loser", 5)]
    assert publication.claim(wish("shop", host="b"), [EDGE], known).stamp == 2
    assert publication.claim(wish("other", at="far"), [], [wish("shop", 2, at="edge")]).stamp == 3
    assert publication.claim(wish("other", proto=UDP), [EDGE], known).stamp == 1


@pytest.mark.security
def test_without_a_gateway_only_another_users_claim_is_no_conflict():
    assert publication.claim(wish("shop"), [], [wish("squat", 1, uid=9)]).stamp == 2
    with pytest.raises(Refusal, match="first:80"):
        publication.claim(wish("shop"), [], [wish("first", 1)])


CLIENT = pack("192.0.2.7"), 4711
HEADERS = {
    b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 443\r\n": CLIENT,
    b"PROXY TCP6 2001:db8::7 2001:db8::1 0 443\r\n": (pack("2001:db8::7"), 0),
    b"PROXY UNKNOWN whatever\r\n": None,
    proxy2.encode(*CLIENT, pack("192.0.2.1"), 443, proxy2.field(4, bytes(40))): CLIENT,
    proxy2.SIGNATURE + b"\x20\0\0\2ab": None,
    **{
        proxy2.FIXED.pack(proxy2.SIGNATURE, 0x21, family, size) + bytes(size): None
        for family, size in ((0, 0), (0x12, 12), (0x22, 36), (0x31, 216), (0x32, 216))
    },
}


@pytest.mark.parametrize("header", HEADERS, ids=range(len(HEADERS)))
def test_a_balancers_header_is_read_to_its_end_and_waited_for(header):
    assert balancer.read(header + b"data\r\n") == (len(header), HEADERS[header])
    for size in range(len(header)):
        with pytest.raises(Truncated):
            balancer.read(header[:size])


@pytest.mark.parametrize(
    "line", ["POST / HTTP/1.1", "PROXY TCP4 ::1 ::1 1 2", "PROXY TCP4 1.2.3.4 x 65536 2", "PROXY UNKNOWN" + " " * 99]
)
def test_other_lines_are_refused(line):
    with pytest.raises((MalformedHeader, Missing)):
        balancer.read(line.encode() + b"\r\n")


@pytest.mark.parametrize("family", [0x13, 0x41, 0xFF])
def test_an_undefined_family_is_refused(family):
    with pytest.raises(MalformedHeader):
        balancer.read(proxy2.FIXED.pack(proxy2.SIGNATURE, 0x21, family, 12) + bytes(12))


@given(st.integers(1024, 1 << 20), st.integers(1, 100_000), st.booleans(), st.booleans())
def test_the_limits_of_both_directions_fit_into_the_descriptors(descriptors, connections, ingress, egress):
    wanted = GatewaySettings(["eth0"] * ingress, egress, balancers=["192.0.2.0/24"], connections=connections)
    inward, outward = limits.divide(wanted, descriptors)
    needed = ingress * (2 * inward.connections + inward.headers)
    needed += egress * (3 * outward.connections + outward.headers + outward.queries)
    assert needed <= descriptors - limits.RESERVED_FDS
    assert inward.pipes + outward.pipes == MAX_PIPES


@given(st.sampled_from(list(HEADERS)), st.integers(0, 50), st.binary(max_size=3))
def test_a_damaged_header_is_read_or_refused(header, at, damage):
    data = header[:at] + damage + header[at + 1 :]
    with suppress(HeaderRefused):
        assert balancer.read(data).size <= len(data)


ANYTHING = st.recursive(
    st.none() | st.integers() | st.floats() | st.text(max_size=2) | st.binary(), st.lists, max_leaves=5
)


@given(st.integers(0, 5), ANYTHING)
def test_another_hosts_damaged_record_does_not_hide_the_good_ones(at, damage):
    for read, good in (
        (gateways.gateways, [True, [[0, "*"]], ["10.0.0.1"], {}, None, None]),
        (gateways.publications, ["shop", bytes(16), 0, [ALL], [[443, 80, TCP, 1]]]),
    ):
        told = [
            HostRecord("x", "1", damage),
            HostRecord("y", "1", [*good[:at], damage, *good[at + 1 :]]),
            HostRecord("", "1", good),
        ]
        assert list(read(SimpleNamespace(of_kind=lambda _, told=told: told), "own"))[-1].host == "own"


@pytest.mark.parametrize(
    "address", ["127.0.0.9", "::1", "0.0.0.0", "169.254.1.1", "fe80::1", "224.0.0.1", "10.1.1.1", "192.0.2.1"]
)
@pytest.mark.security
def test_an_egress_gateway_denies_forbidden_destinations(tmp_path, address):
    with closing(Table(str(tmp_path / "table"))) as table:
        table.set_claims(pack("10.1.1.1"), [Claim("web", pack("10.1.1.1"), 0)])
        destinations = EgressPolicy(SimpleNamespace(table=table, deny=lambda *_: "no"), "100.64.0.0/10")
        destinations.own_addresses = {pack("192.0.2.1")}
        assert destinations.denial(Party(), pack(address), 80, TCP)
        assert not destinations.denial(Party(), pack("192.0.2.2"), 80, TCP)


@pytest.mark.parametrize(
    ("expose", "at", "why"),
    [
        ([], ["gateways"], "add --expose"),
        (["53/udp"], [], "add --at"),
        (["10.0.0.1:443:80"], ["g"], "GATEWAYPORT:PORT"),
        (["443/sctp"], ["g"], "GATEWAYPORT:PORT"),
        (["443:80", "443:81"], ["g"], "twice"),
        (["443"], [""], "--at takes"),
    ],
)
def test_invalid_options_of_run_are_refused(expose, at, why):
    with pytest.raises(Refusal, match=why):
        check_request({"name": "shop", "options": {"expose": expose, "at": at}})


def settings(tmp_path, text, *words):
    (tmp_path / "file").write_text(text)
    found = sources.collect(options.read(up.COMMAND, ["--config", str(tmp_path / "file"), *words]), {}, 0)
    return startup.standalone(found, RunDir(str(tmp_path)), 0), found


def test_settings_of_up(tmp_path):
    text = (
        'egress-gateway = true\ngateway = "FD00:0::1"\ngateway-allow = ["root:Shop-*", 7]\nproxy-protocol = "10.0.0.1"'
    )
    wanted = GatewaySettings(("fd00::1",), True, [(0, "shop-*"), (7, "*")], ("10.0.0.1/32",))
    assert settings(tmp_path, text)[0].gateway == wanted
    assert not settings(tmp_path, "egress-gateway = false")[0].gateway.wanted


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("--egress-gateway", "add --join"),
        ("--gateway-allow root", "add --gateway"),
        ("--gateway lo --gateway-allow no-such", "no user"),
        ("--gateway nosuch0 --node-interface lo", "no interface nosuch0"),
    ],
)
def test_invalid_settings_of_up_are_refused(tmp_path, words, why):
    with pytest.raises(SwitchError, match=why):
        startup.with_cluster(*settings(tmp_path, "", *words.split()))
