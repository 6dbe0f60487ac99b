"""Which claims hide a real address, and which of them the manual's policy prevents."""

from ipaddress import IPv4Network

import pytest

from appswitch.model.address import pack
from appswitch.model.holds import Hold
from appswitch.model.identity import Claim
from appswitch.model.outside_claims import OutsideFacts, hold_warning, warning
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.owners import NO_OWNERS
from appswitch.model.policy.party import Party
from appswitch.model.virtual_ip import DEFAULT_RANGE
from support.policies import for_a_shared_switch, owner

RANGE = IPv4Network(DEFAULT_RANGE)


@pytest.mark.parametrize(
    ("claim", "network", "warns"),
    [
        (Claim("web", pack("100.70.0.1"), 1000, derived=True), "100.70.0.1/32", True),
        (Claim("web", pack("100.70.0.1"), 1000, derived=True), DEFAULT_RANGE, False),
        (Claim("web", pack("100.70.0.1"), 1000), DEFAULT_RANGE, True),
        (Claim("web", pack("100.70.0.1"), 0), DEFAULT_RANGE, False),
        (Claim(None, pack("169.254.7.7"), 1000), "169.254.0.0/16", False),
        (Claim(None, pack("169.254.7.7"), 1000), "169.254.7.7/32", True),
        (Claim(None, pack("10.1.1.1"), 1000), "10.0.0.0/8", True),
    ],
)
def test_an_assigned_address_counts_unless_its_whole_range_is_real(claim, network, warns):
    real = IPv4Network(network)
    for outside in (OutsideFacts((), (), lambda _: real), OutsideFacts((), [real], lambda _: None)):
        assert bool(warning(claim, NO_OWNERS, outside, RANGE)) == warns


def test_owning_a_name_does_not_excuse_its_chosen_address():
    claim = Claim("web", pack("192.0.2.53"), 1000)
    owners = read(owner("name = 'web'", "user = 1000")).policy("policy").owners.with_names_in_use({claim.vip: ["web"]})
    assert "resolver" in warning(claim, owners, OutsideFacts([claim.vip], (), lambda _: None), RANGE)


def test_the_manuals_policy_reserves_only_the_link_local_addresses_that_no_client_gets():
    owners = read(for_a_shared_switch()).policy("policy").owners
    parties = {number: Party(address=pack(f"169.254.{number}.1"), uid=1000, host="a") for number in range(256)}
    assert [number for number, party in parties.items() if owners.refusal(party)] == [169, 170]


@pytest.mark.parametrize(
    ("hold", "network", "warns"),
    [
        (Hold(Claim(None, pack("10.1.1.1"), 0), pack("10.1.1.1"), 1, is_secure=True), "10.0.0.0/8", True),
        (Hold(Claim(None, pack("10.1.1.1"), 0), pack("10.1.1.1"), 1, is_secure=True), "10.2.0.0/16", False),
        (Hold(Claim("web", pack("100.70.0.1"), 7), pack("100.70.0.1"), 1), "100.70.0.1/32", False),
        (Hold(Claim("web", pack("100.70.0.1"), 7, derived=True), pack("100.70.0.1"), 1), "100.70.0.1/32", True),
        (Hold(Claim("web", pack("10.1.1.1"), 7), pack("100.70.0.1"), 1), "10.0.0.0/8", False),
        (Hold(Claim("web", pack("10.1.1.1"), 7), pack("100.70.0.1"), 1), "100.70.0.1/32", True),
        (Hold(Claim("web", pack("10.1.1.1"), 7), pack("100.70.0.1"), 1), DEFAULT_RANGE, False),
    ],
)
def test_a_hold_is_reported_if_it_keeps_connections_from_a_real_address(hold, network, warns):
    assert bool(hold_warning(hold, OutsideFacts((), [IPv4Network(network)], lambda _: None), RANGE)) == warns
