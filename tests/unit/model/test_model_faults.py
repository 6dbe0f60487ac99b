"""What an injected fault accepts, and which destinations and clients it matches."""

import pytest

from appswitch.model import faults
from appswitch.model.address import pack
from appswitch.model.faults import Dialed, InjectedFault, parse_target
from appswitch.model.identity import ULA, Identity, Refusal


def fault(to="db", effect="refuse", client=None, **fields):
    return InjectedFault(1, faults.parse_client(client), parse_target(to), effect, 10.0, **fields)


@pytest.mark.parametrize(
    ("text", "normalized"),
    [
        ("DB.appswitch.:81,80", "db:80,81"),
        ("Shop/DB", "shop/db"),
        ("*.Example.com:443", "*.example.com:443"),
        ("[2001:DB8::1]:80", "[2001:db8::1]:80"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("10.0.0.0/8:22", "10.0.0.0/8:22"),
    ],
)
def test_targets_are_normalized(text, normalized):
    assert str(parse_target(text)) == normalized


@pytest.mark.parametrize(
    "text", ["", "*", ":80", "db:", "db:0", "a b", "a/b/c", "1.2.3", "shop.localhost", "db\0", "é" * 99]
)
def test_invalid_targets_are_refused(text):
    with pytest.raises(Refusal, match="--to cannot take"):
        parse_target(text)


@pytest.mark.parametrize(
    ("to", "address", "names", "expected"),
    [
        ("db:80", "100.64.0.1", ["db"], True),
        ("db:81", "100.64.0.1", ["db"], False),
        ("db", "100.64.0.1", ["db2"], False),
        ("*.example.com", "192.0.2.1", ["example.com"], False),
        ("*.example.com", "192.0.2.1", ["a.b.example.com"], True),
        ("localhost", "::1", [], True),
        ("localhost", "192.0.2.1", ["localhost"], False),
        ("192.0.2.0/24", "2001:db8::1", [], False),
    ],
)
def test_matching(to, address, names, expected):
    assert parse_target(to).matches(Dialed(pack(address), 80, names)) is expected


def test_a_virtual_ip_matches_its_ipv6_form():
    assert parse_target("100.64.0.1").matches(Dialed(ULA + bytes([100, 64, 0, 1]), 80))


def test_only_a_name_may_match_an_outside_address_later():
    outside = Dialed(pack("192.0.2.1"), 80, is_settled=False)
    targets = ["a.test", "a.test:81", "localhost", "10.0.0.1"]
    assert [parse_target(to).may_match(outside) for to in targets] == [True, False, False, False]


def test_clients():
    identity = Identity("shop", pack("100.64.0.1"), (("app.part", "shop/api"),), 0)
    for client in (None, "shop", "Shop/API", "100.64.0.1", "7", "#7"):
        assert fault(client=client).is_from(7, identity)
    for client in ("shop/db", "api", "8"):
        assert not fault(client=client).is_from(7, identity)


@pytest.mark.parametrize(
    "fields",
    [
        {"effect": None},
        {"effect": "delay"},
        {"effect": "delay", "delay": 500},
        {"delay": 1},
        {"rate": 0},
        {"rate": float("nan")},
        {"to": "192.0.2.1", "effect": "dns-fail"},
        {"to": "localhost", "effect": "dns-fail"},
        {"to": "192.0.2.1:53"},
    ],
)
def test_a_fault_that_could_not_hold_is_refused(fields):
    with pytest.raises(Refusal):
        faults.check(fault(**fields))


def test_states():
    states = [each.state(5.0) for each in (fault(), fault(first=1, taken=1), fault(is_cleared=True))]
    assert (*states, fault().state(10.0)) == ("active", "spent", "cleared", "expired")
