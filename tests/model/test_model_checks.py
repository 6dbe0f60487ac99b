"""The edges of identities and decisions."""

import pytest

from appswitch.model import identity, policy
from appswitch.model.address import pack
from appswitch.model.egress import Nobody, Outside, Virtual, leave
from appswitch.model.identity import Refusal


def test_tags_are_measured_in_bytes() -> None:
    count = identity.TAGS_MOST // 55
    assert identity.check_tags(f"k{number}={'e' * 50}" for number in range(count))
    with pytest.raises(Refusal, match="bytes together"):
        identity.check_tags(f"k{number}={'é' * 50}" for number in range(count))


def test_the_resolver_is_inside_the_range() -> None:
    assert identity.resolver_address(identity.check_range("10.8.0.0/16")) == "10.8.0.53"


def test_no_form_of_a_virtual_address_leaves_the_host() -> None:
    virtual = Virtual("100.64.0.0/10")
    for address in (pack("100.64.1.1"), pack("169.254.1.1"), identity.ULA.ljust(12, b"\0") + bytes([10, 0, 0, 1])):
        assert leave(address, virtual, denied=False) == Nobody()
    assert leave(pack("10.0.0.1"), virtual, denied=False) == Outside()


def test_a_refusal_says_which_side_has_no_group() -> None:
    grouped = (("group", "1"),)
    assert policy.check(grouped, ()) == (False, "client has group 1, service has none")
    assert policy.check((), grouped) == (False, "service has group 1, client has none")
    assert policy.check((("tier", "web"),), ()).allowed
