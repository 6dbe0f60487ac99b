"""Which settings create a secure cluster, and what a host that cannot have one is told."""

from types import SimpleNamespace

import pytest

from appswitch.cluster.router.membership import FOUNDER, HostAddresses
from appswitch.control.errors import SwitchError
from appswitch.linux.network import wireguard
from appswitch.switch.settings import cluster
from appswitch.switch.settings.spec import ClusterSpec

ADDRESSES = {"lo": "127.0.0.1", "eth0": "192.0.2.1", "eth1": "192.0.2.2"}


@pytest.fixture(autouse=True)
def host(monkeypatch):
    """A host on which root has the tunnel's tools, and the interfaces in ADDRESSES."""

    def choose_addresses(member):
        return HostAddresses(member.advertise or ADDRESSES[member.interface], ADDRESSES[member.interface])

    monkeypatch.setattr(cluster, "choose_addresses", choose_addresses)
    monkeypatch.setattr(cluster, "os", SimpleNamespace(geteuid=lambda: 0))
    monkeypatch.setattr(cluster.address_range, "check_tunnel_range", lambda _: None)
    monkeypatch.setattr(wireguard, "_find_tool", lambda tool: tool)


def resolve(saved=None, **settings):
    request = ClusterSpec.from_request(settings).founding_request()
    return cluster.resolve_membership(ClusterSpec.from_request(request), saved, lambda: "a")


@pytest.mark.parametrize(
    ("settings", "is_secure"),
    [
        ({"interface": "eth0"}, True),
        ({"interface": "eth0", "unencrypted": "false"}, True),
        ({"interface": "eth0", "unencrypted": "1"}, False),
        ({"interface": "eth0", "secure": "false"}, False),
        ({"interface": "eth0", "secure": "false", "unencrypted": "false"}, False),
        ({"interface": "eth0", "secure": "true", "unencrypted": "true"}, True),
        ({"interface": "lo"}, False),
        ({"interface": "lo", "secure": "true"}, True),
        ({"interface": "lo", "advertise": "192.0.2.9"}, True),
    ],
)
def test_a_new_cluster(settings, is_secure):
    assert resolve(**settings).enrollment == (FOUNDER if is_secure else "")


def test_an_existing_cluster_stays_unencrypted_but_leaves_loopback_only_on_request():
    assert not resolve(resolve(interface="eth0", unencrypted="true"), interface="eth1").enrollment
    local = resolve(interface="lo")
    assert resolve(local) == local
    with pytest.raises(SwitchError, match=r"appswitch leave.*--unencrypted"):
        resolve(local, interface="eth0")
    assert resolve(local, interface="eth0", unencrypted="true").label == local.label


def test_a_host_without_the_tools_is_told_both_remedies(monkeypatch):
    monkeypatch.setattr(wireguard, "_find_tool", lambda tool: None if tool == "wg" else tool)
    with pytest.raises(SwitchError, match=r"install wireguard-tools; .* --unencrypted"):
        resolve(interface="eth0")
