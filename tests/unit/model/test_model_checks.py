"""The edges of identities and decisions."""

import pytest

from appswitch.model import identity, virtual_ip
from appswitch.model.address import pack, unpack
from appswitch.model.identity import Claim, Identity, Refusal
from appswitch.model.policy import groups
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.resolve import resolve
from appswitch.model.service import Service
from appswitch.model.virtual_ip import settle

VIP = pack("10.0.0.1")


def test_tags_are_measured_in_bytes() -> None:
    count = identity.MAX_TAGS_SIZE // 55
    assert identity.check_tags(f"k{number}={'e' * 50}" for number in range(count))
    with pytest.raises(Refusal, match="bytes together"):
        identity.check_tags(f"k{number}={'é' * 50}" for number in range(count))


def test_the_resolver_is_inside_the_range() -> None:
    assert virtual_ip.resolver_address(virtual_ip.check_range("10.8.0.0/16")) == "10.8.0.53"


def test_no_form_of_a_virtual_address_leaves_the_host() -> None:
    virtual = Virtual("100.64.0.0/10")
    for address in (pack("100.64.1.1"), pack("169.254.1.1"), identity.ULA.ljust(12, b"\0") + bytes([10, 0, 0, 1])):
        assert address in virtual
    assert pack("10.0.0.1") not in virtual


def test_a_refusal_says_which_side_has_no_group() -> None:
    grouped = (("group", "1"),)
    assert groups.check(grouped, ()) == groups.Verdict(False, "client has group 1, service has none")
    assert groups.check((), grouped) == groups.Verdict(False, "service has group 1, client has none")
    assert groups.check((("tier", "web"),), ()).allowed


def test_the_hosts_own_networks_inside_the_range_are_outside() -> None:
    assert pack("100.64.1.1") not in Virtual("100.64.0.0/10", lambda _: True)


def test_no_tag_has_a_control_character() -> None:
    with pytest.raises(Refusal, match="not a tag"):
        identity.check_tags(["tier=a\ab"])


def test_special_purpose_addresses_cannot_be_virtual_ips() -> None:
    for text in ("fe80::1", "febf::1", unpack(identity.ULA.ljust(16, b"\1"))):
        with pytest.raises(Refusal, match="cannot be a virtual IP"):
            identity.check_address(text)
    for text in ("fd80::1", "fec0::1"):
        assert identity.check_address(text) == pack(text)


def join(name: str | None, *claims: Claim) -> Identity:
    """What user 1000 gets, who wants the address that these have."""
    network = virtual_ip.check_range("10.8.0.0/16")
    return virtual_ip.assign(name=name, ip=VIP, tags=(), uid=1000, live={VIP: claims}, network=network, seed=b"")


@pytest.mark.security
def test_a_user_may_share_a_name_with_root_but_not_with_another_user() -> None:
    own = Claim("web", VIP, 1000)
    assert join("web", own, Claim("web", VIP, 0)).vip == VIP
    with pytest.raises(Refusal, match="of user 1001"):
        join("web", own, Claim("web", VIP, 1001))


def test_a_refusal_names_what_is_taken() -> None:
    for wanted, held, what in (("web", "web", "the name"), ("db", "web", "the address"), (None, None, "the address")):
        with pytest.raises(Refusal, match=f"^{what}"):
            join(wanted, Claim(held, VIP, 0))


def test_an_address_that_was_asked_for_collides_with_no_derived_one() -> None:
    assert not settle([Claim("web", VIP, 1000, derived=True, stamp=1), Claim("db", VIP, 1000, stamp=2)]).barred


def test_a_denial_names_a_service_without_a_name_by_its_address() -> None:
    row = Service(VIP, 80, 1, 1, None, (("group", "1"),), VIP, False, "l", ("", 0), "random", "auto", 1.0, 0, 1)
    assert resolve(Identity("c", pack("10.0.0.2"), (), 0), VIP, 80, [row], Access()).service == "10.0.0.1:80"
