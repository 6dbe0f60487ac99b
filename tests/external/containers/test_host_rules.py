"""Which of the host's firewall rules keep a container on its engine's network. The kernel stores each rule set."""

import ipaddress
import os
import subprocess
from collections.abc import Iterator
from subprocess import PIPE

import pytest

from appswitch.features.containers.supervisor.host_rules.chains import ESTABLISHED, BridgedTraffic
from appswitch.features.containers.supervisor.host_rules.legacy_chains import LegacyChains
from appswitch.features.containers.supervisor.host_rules.nft_chains import NftChains
from appswitch.linux.firewall import xtables
from appswitch.linux.isolation import other_namespace
from external.containers.machine import PATH

pytestmark = pytest.mark.slow

V4, V6 = (BridgedTraffic("br0", 7, ipaddress.ip_interface(each)) for each in ("172.18.0.2/16", "fd00:1::2/64"))
#: Rules in the manner of Docker, for a network that is internal, and for a published port on another.
DOCKER = """
:FORWARD DROP
:DOCKER -
:DOCKER-USER -
:ISOLATION -
-A FORWARD -j DOCKER-USER
-A FORWARD -j ISOLATION
-A FORWARD -o br0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o br0 -j DOCKER
-A FORWARD -i br0 -o br0 -j ACCEPT
-A DOCKER -d 172.17.0.2 ! -i docker0 -o docker0 -p tcp --dport 80 -j ACCEPT
-A DOCKER ! -i br0 -o br0 -j DROP
-A ISOLATION ! -d 172.18.0.0/16 -i br0 -j DROP
-A ISOLATION ! -s 172.18.0.0/16 -o br0 -j DROP
-A DOCKER-USER -j RETURN
"""
#: Rules in the manner of Podman's two backends.
PODMAN = """
:FORWARD DROP
:CNI-ADMIN -
:ENGINE -
-A FORWARD -m comment --comment engine -j ENGINE
-A ENGINE -j CNI-ADMIN
-A ENGINE -m conntrack --ctstate INVALID -j DROP
-A ENGINE -s 172.18.0.2 -j ACCEPT
"""
IPTABLES = {
    "": False,
    DOCKER: False,
    PODMAN: False,
    ":FORWARD DROP": True,
    DOCKER + "-I DOCKER-USER -s 172.18.0.2 -j REJECT": True,
    DOCKER + "-I DOCKER-USER -d 172.18.0.9 -p udp --dport 53 -j DROP": True,
    DOCKER + "-I DOCKER-USER -s 172.16.0.0/12 -j LOG": True,
    DOCKER + "-I DOCKER-USER -i br+": True,
    DOCKER + "-I DOCKER-USER -m physdev --physdev-in veth1 -j DROP": True,
    DOCKER + "-I DOCKER-USER -m conntrack ! --ctstate INVALID -j DROP": True,
    DOCKER + "-I DOCKER-USER -s 172.18.0.3 -j REJECT": False,
    DOCKER + "-I DOCKER-USER -i eth0 -j DROP": False,
    DOCKER + "-I DOCKER-USER -i br -j DROP": False,
    DOCKER + "-I DOCKER-USER -d 192.0.2.0/25 -j DROP": False,
    DOCKER + "-I DOCKER-USER -j DROP\n-I DOCKER-USER -s 172.16.0.0/12 -j RETURN": False,
    DOCKER + "-I DOCKER-USER -j DROP\n-I DOCKER-USER -p tcp -j RETURN": True,
    DOCKER + "-A FORWARD -j REJECT": False,
    DOCKER + "-I FORWARD -j REJECT": True,
    DOCKER + "-I FORWARD -g DOCKER-USER": True,
    DOCKER + "-A INPUT -j DROP": False,
    PODMAN + "-A CNI-ADMIN -d 172.18.0.3 -j DROP": True,
}
FORWARD = "chain forward { type filter hook forward priority 0; policy %s; %s; }"
BY_MAP = 'chain in { ct state established accept; iifname "br0" %s; drop; }; chain other { drop; }; ' + FORWARD % (
    "accept",
    'oifname vmap { "br0" : jump in, "br1" : jump other }',
)
NFT = {
    ("inet", BY_MAP % "accept"): (False, False),
    ("inet", BY_MAP % "tcp dport 80 accept"): (True, True),
    ("inet", FORWARD % ("accept", "ct state vmap { invalid : drop, established : accept }")): (False, False),
    ("inet", FORWARD % ("accept", "ct state new drop")): (True, True),
    ("inet", FORWARD % ("drop", "ct state invalid drop; ip saddr 172.18.0.0/16 accept")): (False, True),
    ("inet", FORWARD % ("accept", "ip6 daddr fd00:1::9 reject")): (False, True),
    ("inet", FORWARD % ("accept", 'iifname { "eth0", "eth1" } drop')): (False, False),
    ("inet", FORWARD % ("accept", 'iifname != { "eth0", "eth1" } drop')): (True, True),
    ("ip", FORWARD % ("accept", "ip saddr { 172.18.0.0/24, 192.0.2.1 } drop")): (True, False),
    ("ip", "set s { type ipv4_addr; }; " + FORWARD % ("accept", "ip saddr @s drop")): (True, False),
    ("ip", "chain raw { type filter hook prerouting priority -300; ip saddr 172.18.0.2 drop; }"): (True, False),
    ("bridge", FORWARD % ("accept", 'iifname "veth1" drop')): (True, True),
    ("bridge", FORWARD % ("accept", "ip daddr 192.0.2.1 drop")): (False, False),
}


@pytest.fixture(autouse=True)
def host(engines: None) -> Iterator[None]:
    """Run the test in a network namespace of its own."""
    with subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; cat"], stdin=PIPE, stdout=PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        with other_namespace.of_process(holder.pid):
            yield


def load(command: str, text: str) -> None:
    subprocess.run(command.split(), input=text, text=True, check=True, env=os.environ | {"PATH": PATH})


def is_affected(traffic: BridgedTraffic) -> bool:
    return any(each.may_affect(traffic) for each in (NftChains(), *map(LegacyChains, xtables.tables())))


@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_only_rules_of_iptables_that_may_act_between_neighbours_count(backend: str) -> None:
    for rules, expected in IPTABLES.items():
        load(f"iptables-{backend}-restore", f"*filter\n:FORWARD ACCEPT\n{rules}\nCOMMIT\n")
        assert (is_affected(V4), is_affected(V6)) == (expected, False), rules
    for rule, expected in (("-d fd00:1::9", True), ("-d fd00:2::/64", False), ("! -o br0", False), ("-p udp", True)):
        load(f"ip6tables-{backend}-restore", f"*filter\n-A FORWARD {rule} -j DROP\nCOMMIT\n")
        assert is_affected(V6) == expected, rule


def test_only_rules_of_nftables_that_may_act_between_neighbours_count() -> None:
    for (family, rules), expected in NFT.items():
        load("nft -f -", f"flush ruleset\ntable {family} t {{ {rules}; }}\n")
        assert (is_affected(V4), is_affected(V6)) == expected, rules


@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_rules_after_one_for_established_connections_leave_open_ones_alone(backend: str) -> None:
    for match, stops_open in (
        ("-m conntrack --ctstate RELATED,ESTABLISHED", False),
        ("-m state --state ESTABLISHED", False),
        ("-m conntrack --ctstate NEW", True),
        ("-m conntrack --ctstate ESTABLISHED --ctdir REPLY", True),
    ):
        load(f"iptables-{backend}-restore", f"*filter\n:FORWARD DROP\n-A FORWARD {match} -j ACCEPT\nCOMMIT\n")
        assert (is_affected(V4), is_affected(V4._replace(states=(ESTABLISHED,)))) == (True, stops_open), match
