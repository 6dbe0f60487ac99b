"""Which claims of an ordinary user are private, and who then sees them in the service table."""

from contextlib import closing
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from appswitch.cluster import rows
from appswitch.model import private_claims
from appswitch.model.address import pack
from appswitch.model.identity import Claim, Identity
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.owners import NO_OWNERS
from appswitch.model.policy.party import Party
from appswitch.table.store import Table
from support.policies import owner

RANGE = IPv4Network("100.64.0.0/10")
INSIDE, OUTSIDE = "100.64.1.1", "192.0.2.9"
ANN, BOB = 1000, 1001
CLAIMANT = Party(uid=ANN, user="ann", host="a")
COPY = (("app.file", "0123"),)
MOCK = Claim("packages.example.org", pack(OUTSIDE), ANN, private=True)


def ungranted(name, address=INSIDE, tags=(), hostname=None, policy="", named=True):
    owners = read(policy).policy("policy 1").owners if policy else NO_OWNERS
    identity = Identity(name, pack(address), tags, ANN, named=named)
    return private_claims.ungranted(identity, hostname, CLAIMANT, owners, RANGE)


def test_dotted_names_and_chosen_addresses_are_private_except_a_copys_name():
    assert not ungranted("web")
    assert not ungranted(None, "169.254.3.3", named=False)
    assert not ungranted("fix.shop", tags=COPY)
    assert ungranted("fix.shop").names == ["fix.shop"]
    assert ungranted("web", hostname="packages.example.org").names == ["packages.example.org"]
    for name in ("packages.example.org", "registry.example.io", "metadata.example.internal"):
        assert ungranted(name, tags=COPY).names == [name]
    for address in (OUTSIDE, "169.254.7.7", "2001:db8::1"):
        assert ungranted(None, address).address == ungranted("fix.shop", address, COPY).address == address


def test_an_owner_must_grant_both_the_name_and_the_address():
    name, address = owner("name = '*.org'", "user = 'ann'"), owner("ip = '192.0.2.0/24'", "host = '*'")
    assert ungranted(MOCK.name, OUTSIDE, policy=name) == ([], OUTSIDE)
    assert ungranted(MOCK.name, OUTSIDE, policy=address) == ([MOCK.name], "")
    assert not ungranted(MOCK.name, OUTSIDE, policy=name + address)


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as opened:
        yield opened


def sees(table, uid, claim=MOCK):
    """Return whether a user's program finds the claim's name, and its address."""
    client = Identity(None, pack("169.254.3.3"), (), uid, named=False)
    return table.vip_of(claim.name, uid) is not None, table.lookup(claim.vip, 80, client=client)[1]


def test_the_earliest_claim_decides_who_sees_an_address(table):
    table.set_claims(MOCK.vip, [MOCK])
    assert [sees(table, uid) for uid in (ANN, BOB, 0)] == [(True, True), (False, False), (False, False)]
    table.set_claims(MOCK.vip, [MOCK, replace(MOCK, uid=0, private=False)])  # root has joined it
    assert [sees(table, uid) for uid in (BOB, 0)] == [(False, False), (True, True)]
    table.set_claims(MOCK.vip, [MOCK, replace(MOCK, private=False)])  # an instance from before the upgrade
    assert sees(table, BOB) == (True, True)


def test_a_private_hostname_stays_hidden_at_an_open_address(table):
    web, hostname = Claim("web", pack(INSIDE), ANN), replace(MOCK, vip=pack(INSIDE))
    table.set_claims(web.vip, [web])
    table.set_claims(web.vip, [web, hostname, replace(web, private=True)])
    assert (sees(table, BOB, web), sees(table, BOB, hostname)) == ((True, True), (False, True))


@pytest.mark.parametrize("is_private", [True, False])
def test_other_hosts_learn_whether_a_claim_is_private(is_private):
    claim = replace(MOCK, host="b", private=is_private)
    assert rows.claims("b", rows.claims_key(claim.vip), rows.claims_value([claim])) == [claim]
