"""What host b makes of the instance addresses and the real addresses that other hosts publish."""

import random
from ipaddress import IPv4Network

import pytest

from appswitch.model import instance_address
from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.cluster.host_addresses import MAX_ADDRESSES, RealAddresses
from appswitch.model.identity import Claim, Identity
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.secure.reservation import NOWHERE, Reservation
from appswitch.model.service import TCP
from appswitch.model.virtual_ip import assign, derived_vip
from appswitch.relay.dns.views import _WithReservedNames
from appswitch.table import instances, names, redirects
from appswitch.table.cluster import reserved_names
from appswitch.table.cluster.record_index import HOST_ADDRESSES, INSTANCE
from support.policies import enforce, owner
from unit.cluster.mirrors import VIP, hosts, row

__all__ = ["hosts"]
OWN = pack("100.64.2.1")
NAMED = pack("100.64.2.2")
OTHER = pack("100.64.3.1")
REAL = pack("10.0.0.1")
WEB = InstanceAddresses("a", 1, "web", VIP, 0, OWN, "web-1", NAMED)


@pytest.fixture
def filled(hosts):
    a, b = hosts
    a.table.put_service(row())
    a.table.set_claims(VIP, [Claim("web", VIP, 0), Claim("web-1", VIP, 0)])
    a.table.records.put(INSTANCE, "1", WEB.value())
    b.hear(a.mirror.publish_all())
    assert usable(b) == [OWN, NAMED]
    return a, b


def usable(host):
    host.write()
    return [each for each in (OWN, NAMED) if any(found.vip == VIP for found in instances.at(host.table, each))]


@pytest.mark.parametrize(
    ("claim", "left"), [("name = 'web'", []), ("name = 'web-*'", [OWN]), ("ip = '100.64.2.1'", [])]
)
@pytest.mark.security
def test_owners_apply(filled, claim, left):
    _, b = filled
    enforce(b.table, owner(claim, "host = 'b'"))
    assert usable(b) == left
    enforce(b.table, owner(claim, "host = 'a'"))
    assert usable(b) == [OWN, NAMED]


@pytest.mark.security
def test_the_owners_of_a_name_own_its_list(filled):
    policy = filled[1].table.policy
    enforce(filled[1].table, owner("name = 'web'", "host = 'a'"))
    for name in ("instances.web", "100-64-2-1.instances.web", "_80._tcp.instances.web"):
        assert policy.owners().name_refusal(policy.claimant("b", 0), [name])
        assert not policy.owners().name_refusal(policy.claimant("a", 0), [name])


@pytest.mark.parametrize("rival", ["virtual IP", "instance"])
@pytest.mark.security
def test_a_contested_address_is_not_used_unless_owners_protect_the_name(filled, rival):
    _, b = filled
    vip = NAMED if rival == "virtual IP" else OTHER
    b.table.set_claims(vip, [Claim("rival", vip, 0)])
    if rival == "instance":
        b.table.records.put(INSTANCE, "9", InstanceAddresses("", 9, "rival", OTHER, 0, NAMED).value())
    assert instances.at(b.table, NAMED) == []
    assert instances.address_of(b.table, "web-1", VIP) == VIP
    assert NAMED not in instances.listing(b.table, "web", VIP).values()
    enforce(b.table, owner("name = 'web'", "host = 'a'"))
    assert instances.at(b.table, NAMED) == [WEB]
    assert instances.address_of(b.table, "web-1", VIP) == NAMED


def test_a_hostname_that_is_also_a_name_stays_the_virtual_ip(filled):
    _, b = filled
    b.table.set_claims(VIP, [Claim("web-1", VIP, 0)])
    b.table.records.put(INSTANCE, "9", InstanceAddresses("", 9, "web-1", VIP, 0, OTHER).value())
    assert instances.address_of(b.table, "web-1", VIP) == VIP


def test_addresses_stay_reserved_as_long_as_their_names(filled):
    _, b = filled
    reservations = [Reservation("a", name, VIP) for name in ("web", "web-1")]
    b.table.reservations.write(dict.fromkeys(reservations, False))
    b.mirror.gone("a")
    assert usable(b) == []
    assert [b.table.reservations.at(each) for each in (OWN, NAMED)] == reservations
    b.table.reservations.write({reservations[1]: None})
    assert [b.table.reservations.at(each) for each in (OWN, NAMED)] == [reservations[0], None]


def test_an_absent_hostname_resolves_to_its_address_unless_that_is_taken(filled):
    _, b = filled
    client = Identity("client", OTHER, (), 0)
    b.table.reservations.write({Reservation("a", name, VIP): False for name in ("web", "web-1")})
    b.mirror.gone("a")
    b.write()
    assert [reserved_names.reserved(b.table, name, client, None).address for name in ("web", "web-1")] == [VIP, NAMED]
    b.table.set_claims(VIP, [Claim("web", VIP, 0)])
    assert reserved_names.reserved(b.table, "web-1", client, None).address == NAMED
    b.table.set_claims(NAMED, [Claim("rival", NAMED, 0)])
    assert reserved_names.reserved(b.table, "web-1", client, None).address == NOWHERE
    b.table.set_claims(NAMED, [])
    b.table.records.put(INSTANCE, "9", InstanceAddresses("", 9, "web", VIP, 0, NAMED).value())
    assert reserved_names.reserved(b.table, "web-1", client, None).address == NOWHERE


def test_a_reservation_adds_no_srv_record_to_a_live_name(filled):
    _, b = filled
    b.table.reservations.write({Reservation("a", "web", VIP): False})
    directory = _WithReservedNames(names.TableDirectory(b.table), b.table, None)
    assert directory.instances("web", (TCP, 9)) == {}
    b.mirror.gone("a")
    b.write()
    assert list(directory.instances("web", (TCP, 9))) == ["web"]


def test_instances_and_names_leave_each_other_room():
    network = IPv4Network("100.64.0.0/22")
    taken = set()
    while address := instance_address.for_program("web", "a", network, lambda each: each not in taken):
        taken.add(address)
    assert 300 < len(taken) <= 384
    name = next(name for name in "abcdefghij" if derived_vip(name, network) in taken)
    identity = assign(
        name=name, ip=None, tags=(), uid=0, live={}, network=network, seed=b"", is_instance_address=taken.__contains__
    )
    assert identity.vip not in taken


def test_an_address_that_two_hosts_have_is_not_redirected(filled):
    a, b = filled
    client = Identity("web", VIP, (), 0)
    a.table.records.put(HOST_ADDRESSES, "", RealAddresses("", [REAL], [], []).value())
    b.hear(a.mirror.publish_all())
    assert redirects.find(b.table, client, None, REAL, 80, TCP).host == "a"
    b.table.records.put(HOST_ADDRESSES, "", RealAddresses("", [REAL], [], []).value())
    assert redirects.find(b.table, client, None, REAL, 80, TCP) is None


@pytest.mark.parametrize(
    "change",
    [
        {"address": LOOPBACK4},
        {"address": b"x"},
        {"vip": b""},
        {"hostname": "a b"},
        {"hostname_address": b""},
        {"uid": ""},
    ],
)
def test_a_malformed_instance_is_ignored(change):
    assert InstanceAddresses.from_record("a", [*WEB.value(), "a later field"]) == WEB
    assert InstanceAddresses.from_record("a", WEB._replace(**change).value()) is None


@pytest.mark.parametrize("addresses", [[LOOPBACK4], [b"x"], ["10.0.0.1"], [REAL] * (MAX_ADDRESSES + 1), None])
def test_malformed_host_addresses_are_ignored(addresses):
    assert RealAddresses.from_record("a", [addresses, [], []]) is None


def test_a_cached_listing_follows_every_change_that_concerns_it(filled):
    table = filled[1].table
    table.set_claims(VIP, [Claim("web", VIP, row(2).uid)])
    cache = instances.ListingCache(table)
    first = cache.get("web", VIP, None)
    table.set_claims(OTHER, [Claim("rival", OTHER, 0)])
    assert cache.get("web", VIP, None) is first
    rival = InstanceAddresses("", 9, "rival", OTHER, 0, NAMED).value()
    changes = [
        lambda on: table.set_claims(OTHER, [Claim("rival", OTHER, 0)] * on),
        lambda on: table.set_claims(NAMED, [Claim("squatter", NAMED, 0)] * on),
        lambda on: table.records.put(INSTANCE, "9", rival if on else None),
        lambda on: table.put_service(row(2)) if on else table.delete_services([row(2)]),
        lambda on: enforce(table, owner(f"name = '{'web' if on else 'other'}'", "host = 'a'")),
    ]
    rng = random.Random(1)
    results = set()
    for _ in range(200):
        rng.choice(changes)(rng.random() < 0.5)
        expected = instances.listing(table, "web", VIP)
        assert cache.get("web", VIP, None) == expected
        results.add(tuple(expected))
    assert len(results) == 4
