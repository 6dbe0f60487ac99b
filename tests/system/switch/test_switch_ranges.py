"""Which range names' addresses come from."""

from ipaddress import IPv4Network

import pytest

from appswitch.cluster.token import new_label, range_of
from appswitch.linux.network.routes import RoutedNetwork
from appswitch.switch import address_range

USUAL, OTHER = IPv4Network("100.64.0.0/10"), IPv4Network("198.18.0.0/15")


def has(*networks: str) -> list[RoutedNetwork]:
    return [RoutedNetwork(IPv4Network(network), "eth0") for network in networks]


@pytest.mark.parametrize(
    ("taken", "found"),
    [
        ((), USUAL),
        (("10.0.0.0/8", "192.168.0.0/16", "100.63.0.0/16", "100.128.0.0/24"), USUAL),
        (("100.101.102.103/32",), OTHER),
        (("100.0.0.0/8",), OTHER),
        (("100.64.0.0/10", "198.18.0.0/16"), IPv4Network("172.24.0.0/14")),
        (("100.64.0.0/10", "198.18.0.0/16", "172.16.0.0/12", "10.0.0.0/8"), USUAL),
    ],
)
def test_the_first_free_range_is_chosen(taken: tuple[str, ...], found: IPv4Network) -> None:
    assert address_range.first_free(has(*taken)) == found


def test_the_startup_note_explains_range_conflicts() -> None:
    taken = has("100.64.0.0/10", "100.64.9.9/32")
    assert address_range.startup_note(USUAL, has("10.0.0.0/8"), explicit=False, cluster=True) == ""
    assert address_range.startup_note(OTHER, taken, explicit=True, cluster=False) == ""
    assert "100.64.9.9 (eth0) in 100.64.0.0/10" in address_range.startup_note(
        OTHER, taken, explicit=False, cluster=False
    )
    assert "start the switch with --range 198.18.0.0/15." in address_range.startup_note(
        USUAL, taken, explicit=True, cluster=False
    )
    nothing_free = has("0.0.0.0/0")
    assert "choose another with --range." in address_range.startup_note(
        USUAL, nothing_free, explicit=False, cluster=False
    )


def test_a_clusters_label_has_its_range() -> None:
    for network in (OTHER, IPv4Network("10.200.128.0/22")):
        label = new_label(network)
        assert address_range.of_cluster(label) == network
        assert len(label) <= 32
    assert range_of(new_label()) is range_of(new_label(USUAL)) is range_of("12ab-999-0-0-0-8") is None
    assert address_range.of_cluster("3f9c2b1a") == USUAL
