"""The decisions about the ports, subnets, names, gateways and mounted sockets of a copy's containers."""

import pytest

from appswitch.features.docker import gateway_routes, names, ports, socket_mounts
from appswitch.features.docker.creation import Creation
from appswitch.features.docker.gateway_routes import GatewayRoute
from appswitch.features.docker.names import GATEWAY_LABEL, Names
from appswitch.features.docker.settings import DockerError, DockerSettings

FIX = Names(names.separate_owner("feature-billing-page-redesign", "0123456789ab"))
MAIN = Names(names.main_owner("0" * 12))
BRIDGE = {"Name": "bridge", "Id": "1", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "172.17.0.0/28"}]}}


class RemoteEngine:
    """An engine in a virtual machine, as that of Docker Desktop is."""

    def find(self, kind, reference):
        return BRIDGE

    def image(self, reference):
        return None

    def real_path(self, path):
        return path

    def route_on(self, network):
        return None

    def is_engine_local(self):
        return False


def creation_of(copy):
    return Creation(DockerSettings("/s/a.copy.sock", "/run/docker.sock", copy.owner, "/w"), RemoteEngine())


def test_an_engine_elsewhere_gets_the_main_copys_gateway_and_socket_unchanged():
    host = {"ExtraHosts": ["h:host-gateway"], "Binds": ["/var/run/docker.sock:/s"]}
    body = {"HostConfig": dict(host)}
    creation_of(MAIN).container(body, "db", ())
    assert host.items() <= body["HostConfig"].items()
    with pytest.raises(DockerError, match="only on a bridge network of this machine"):
        creation_of(FIX).container({"HostConfig": dict(host)}, "db", ())


def test_the_main_copy_moves_only_the_binding_that_the_switch_has():
    wanted = [{"HostPort": "8025"}, {"HostIp": "192.0.2.1", "HostPort": "8025"}, {"HostPort": "9000"}]
    real, _ = ports.split_moved({"80/tcp": wanted, "80/udp": wanted}, is_separate=False, opened=[8025])
    assert real == {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}, *wanted[1:]], "80/udp": wanted}


@pytest.mark.security
def test_udp_is_not_sent_to_a_containers_address_that_is_not_on_this_machine():
    bindings = {"53/udp": [{"HostIp": "0.0.0.0", "HostPort": "8125"}]}
    settings = {"Ports": bindings, "Networks": {"net": {"IPAddress": "172.18.0.2", "Gateway": "172.18.0.1"}}}
    container = {"Config": {"Labels": {}}, "HostConfig": {}, "NetworkSettings": settings}
    assert [each.target for each in ports.publications(container, lambda _: True)] == [("172.18.0.2", 53)]
    assert ports.publications(container, lambda _: False) == []


def test_the_subnet_of_a_real_network_is_not_replaced():
    with pytest.raises(DockerError, match="of a macvlan network"):
        creation_of(FIX).network({"Name": "lan", "Driver": "macvlan", "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}]}})


@pytest.mark.parametrize("length", [24, 25, 63])
def test_a_name_that_fits_into_dns_still_does_with_the_prefix(length):
    name = "n" * length
    assert max(map(len, FIX.real_in_dns(name).split("."))) <= 63
    assert FIX.real_forms(name)[0] == FIX.prefix + name
    for real in FIX.real_forms(name):
        assert (FIX.shown(f"/{real}"), FIX.shown_text(f"no {real}")) == (f"/{name}", f"no {name}")
        assert (FIX.has_name(real), MAIN.has_name(real)) == (True, False)


def test_copies_get_different_high_addresses_on_the_default_bridge():
    taken = set()
    while address := gateway_routes.doorway_address(BRIDGE, FIX.owner, taken):
        taken.add(address)
    assert taken == {f"172.17.0.{number}" for number in (11, 12, 13, 14)}


def test_a_gateways_label_of_0_9_0_has_no_doorway():
    assert GatewayRoute.of({"Labels": {GATEWAY_LABEL: "1 172.18.0.1"}}) == ("1", "172.18.0.1", False)


@pytest.mark.parametrize(
    ("user", "policy", "added", "dropped", "expected"),
    [
        ("root:docker", "on-failure", [], ["NET_RAW"], True),
        ("", "", ["CAP_DAC_OVERRIDE"], ["ALL"], True),
        ("", "", ["NET_BIND_SERVICE"], ["all"], False),
        ("1000:0", "", [], [], False),
        ("", "unless-stopped", [], [], False),
    ],
)
def test_the_copys_socket_serves_only_root_and_not_at_boot(user, policy, added, dropped, expected):
    assert socket_mounts.can_be_served(user, policy, added, dropped) is expected
