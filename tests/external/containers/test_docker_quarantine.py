"""A link that is down and the host's firewall hold between containers.

`make check WHAT=compose` compares that with runc.
"""

import json

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN, address
from external.containers.images import BOX
from external.containers.machine import Machine
from support.program import wait_until

pytestmark = pytest.mark.slow

SERVE = f"{BOX} sh -c 'while :; do probe serve 7; done'"  # a reset ends the probe
WEB, APP = "10.92.0.10", "10.92.0.11"
WEB6 = "fd00:92::10"
BOTH, NEITHER = ["tcp", "udp"], []


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine)
    subnets = "--subnet 10.92.0.0/24 --ipv6 --subnet fd00:92::/64"
    machine.sh(f"docker network create {subnets} -o com.docker.network.bridge.name=front0 front")
    machine.sh(f"{RUN} -d --network front --name web --ip {WEB} --ip6 {WEB6} {SERVE}")
    machine.sh(f"{RUN} -d --network front --name app --ip {APP} {SERVE}; docker cp app:/bin/probe .")
    machine.sh("ip address add 192.0.2.1/32 dev lo; ./probe serve 7 192.0.2.1 &>/dev/null &")
    for name in ("web", "app"):
        machine.wait_service(name, 2)
    return machine


def answered(docker: Machine, container: str, host: str, seconds: float) -> list[str]:
    """Return the protocols by which the server answers."""
    ask = f"/usr/bin/timeout {seconds} probe ask $p {host} 7 | grep -q '^[0-9f].*[.:]' && echo $p"
    (docker.folder / "ask.sh").write_text(f"for p in tcp udp; do ({ask}) & done; wait")
    return sorted(docker.sh(f"docker exec -i {container} sh <ask.sh 2>/dev/null").split())


def wait_reaches(docker: Machine, container: str, *hosts: str) -> None:
    for host in hosts:
        wait_until(lambda host=host: answered(docker, container, host, 5) == BOTH, docker.logs)


def is_cut_off(docker: Machine, container: str, *hosts: str) -> bool:
    return all(answered(docker, container, host, 1) == NEITHER for host in hosts)


def wait_reason(docker: Machine, name: str, reason: str) -> None:
    def has_reason() -> bool:
        return reason in json.loads(docker.sh(f"appswitch inspect {name} -o json"))["programs"][0]["path_reason"]

    wait_until(has_reason, docker.logs)


def hold_connection(docker: Machine) -> None:
    docker.sh(f"docker exec -d app sh -c 'sleep inf | nc {WEB} 7'")
    docker.until("appswitch ps --connections | grep ':7 '")


@pytest.mark.security
def test_a_link_that_is_down_inside_cuts_the_container_off_until_it_is_up(docker: Machine) -> None:
    link = "nsenter -n -t $(docker inspect -f {{.State.Pid}} app) ip link set eth0"
    vip = docker.wait_service("web", 2)[0]["vip"]
    hold_connection(docker)
    docker.sh(f"{link} down")
    wait_reason(docker, "app", "its link is down")
    docker.until("! appswitch ps --connections | grep ':7 '")
    docker.sh("appswitch up --upgrade")  # the next supervisor must be able to undo it
    assert is_cut_off(docker, "app", WEB, vip, "192.0.2.1")
    assert is_cut_off(docker, "web", APP)
    assert docker.sh("appswitch run -- ./probe ask tcp app 7") in ("EHOSTUNREACH", "ETIMEDOUT", "EACCES")
    docker.sh(f"{link} up")
    wait_reason(docker, "app", "no rule")
    wait_reaches(docker, "app", "web", vip, "192.0.2.1", "127.0.0.1")
    wait_until(lambda: docker.attempt(f"docker exec app ping6 -c 1 {WEB6}")[0] == 0, docker.logs)
    docker.sh(f"{link} down; {link} up")
    wait_reaches(docker, "app", vip, "192.0.2.1")
    wait_reason(docker, "app", "no rule")


def port_of(docker: Machine, container: str) -> str:
    index = docker.sh(f"docker exec {container} cat /sys/class/net/eth0/iflink")
    return docker.sh(f"ip -o link | sed -n 's/^{index}: \\([^@]*\\).*/\\1/p'")


@pytest.mark.security
def test_the_settings_of_a_bridge_port_hold(docker: Machine) -> None:
    app, web = (f"bridge link set dev {port_of(docker, name)}" for name in ("app", "web"))
    docker.sh(f"{app} state 0")
    wait_reason(docker, "app", "its link is down")
    docker.sh(f"{app} state 3; {app} isolated on; {web} isolated on")
    wait_reason(docker, "app", "the host's firewall or bridge")
    assert is_cut_off(docker, "app", WEB)
    docker.sh(f"{app} isolated off; {web} isolated off")
    wait_reaches(docker, "app", WEB)


@pytest.mark.security
@pytest.mark.parametrize("device", ["port", "bridge"])
def test_a_link_that_is_down_on_the_host_cuts_the_container_off_until_it_is_up(docker: Machine, device: str) -> None:
    name = "front0" if device == "bridge" else port_of(docker, "app")
    docker.sh(f"ip link set {name} down")
    wait_reason(docker, "app", "its link is down")
    assert is_cut_off(docker, "app", WEB, "web.appswitch")
    docker.sh(f"ip link set {name} up")
    wait_reason(docker, "app", "no rule")
    wait_reaches(docker, "app", WEB)


@pytest.mark.parametrize(("tool", "chain"), [("iptables-nft", "DOCKER-USER"), ("iptables-legacy", "FORWARD")])
def test_the_hosts_rules_hold_between_neighbours_until_they_are_removed(docker: Machine, tool: str, chain: str) -> None:
    rule = f"{chain} -s {address(docker, 'app')} -j REJECT"
    hold_connection(docker)
    docker.sh(f"sysctl -qw net.bridge.bridge-nf-call-iptables=1; {tool} -I {rule}")
    wait_reason(docker, "app", "the host's firewall")
    wait_reason(docker, "web", "no rule")
    assert is_cut_off(docker, "app", "web", "web.appswitch")
    assert docker.sh("appswitch run -- ./probe ask tcp app 7")[0].isdigit()  # that does not cross the bridge
    docker.until("! appswitch ps --connections | grep ':7 '")
    docker.sh(f"{tool} -D {rule}")
    wait_reason(docker, "app", "no rule")
    wait_reaches(docker, "app", "web")


@pytest.mark.security
def test_a_reconnected_container_works_and_can_still_be_cut_off(docker: Machine) -> None:
    """It gets the same MAC address on a device with another name."""
    docker.sh(f"docker network disconnect front app; docker network connect --ip {APP} front app")
    wait_reaches(docker, "app", WEB)
    name = docker.until(f"docker exec app ip -o address | grep {APP}/").split()[1]
    docker.sh("nsenter -n -t $(docker inspect -f {{.State.Pid}} app) ip link set " + f"{name} down")
    wait_reason(docker, "app", "its link is down")
    assert is_cut_off(docker, "app", WEB)
