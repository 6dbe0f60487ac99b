"""Firewall rules hold regardless of when and by whom they are added, because the container takes Docker's network."""

import json

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN, address
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import PROBE
from support.program import wait_until

pytestmark = pytest.mark.slow

SERVE = f"{BOX} sh -c 'while :; do probe serve 7; done'"  # a reset ends the probe
#: Prints, for TCP and UDP, the client's address as the server sees it, or else `no`.
ASK = "for p in tcp udp; do timeout {seconds} probe ask $p {host} 7 | grep -o '^[0-9.]\\+' || echo no; done"
REFUSED = ["no", "no"]


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine)
    machine.sh("docker network create front")
    machine.sh(f"{RUN} -d --network front --name web {SERVE}; {RUN} -d --network front --name app -u 1000 {SERVE}")
    for name in ("web", "app"):
        machine.wait_service(name, 2)
    return machine


def ask(docker: Machine, container: str, host: str, options: str = "", seconds: int = 20) -> list[str]:
    (docker.folder / "ask.sh").write_text(ASK.format(host=host, seconds=seconds))
    return docker.sh(f"docker exec -i {options} {container} sh <ask.sh 2>/dev/null").split()


def wait_path(docker: Machine, name: str, path: str) -> str:
    """Returns the reason."""

    def look() -> list[str]:
        row = json.loads(docker.sh(f"appswitch inspect {name} -o json"))["programs"][0]
        return [row["path_reason"]] if row["path"] == path else []

    return wait_until(look, docker.logs)[0]


def enter(docker: Machine, container: str, namespace: str) -> str:
    """The engine's namespace is where node agents add rules. Its process's is where `nsenter -t` does."""
    option = "--net={{.NetworkSettings.SandboxKey}}" if namespace == "engine" else "-n -t {{.State.Pid}}"
    return "nsenter " + docker.sh(f"docker inspect -f '{option}' {container}")


@pytest.mark.security
@pytest.mark.parametrize(("tool", "namespace"), [("iptables-nft", "process"), ("iptables-legacy", "engine")])
def test_rules_that_arrive_later_hold_both_ways_until_they_are_removed(
    docker: Machine, tool: str, namespace: str
) -> None:
    there, own = f"{enter(docker, 'app', namespace)} {tool}", [address(docker, "app")] * 2
    docker.sh("docker exec -d web sh -c 'sleep inf | nc app 7'")
    docker.until("appswitch ps --connections | grep ':7 '")
    docker.sh(f"{there} -A OUTPUT -p tcp --dport 9 -j REJECT")
    assert "firewall rules" in wait_path(docker, "app", "engine")
    docker.until("! appswitch ps --connections | grep ':7 '")
    docker.wait_service("app", 2)
    assert ask(docker, "app", "web") == ask(docker, "app", "web.appswitch") == own
    assert ask(docker, "web", "app.appswitch") == [address(docker, "web")] * 2
    for protocol in ("tcp", "udp"):
        docker.sh(f"for chain in INPUT OUTPUT; do {there} -A $chain -p {protocol} --dport 7 -j REJECT; done")
    wait_until(lambda: ask(docker, "web", "app") == REFUSED, docker.logs)
    assert (
        ask(docker, "app", "web")
        == ask(docker, "app", "web.appswitch")
        == ask(docker, "web", "app.appswitch")
        == REFUSED
    )
    docker.sh(f"{there} -F")
    wait_path(docker, "app", "direct")
    assert ask(docker, "app", "web") == own


@pytest.mark.security
def test_rules_by_owner_hold_for_requests_and_replies(docker: Machine) -> None:
    there = enter(docker, "app", "engine")
    rules = "add table ip t; add chain ip t out { type filter hook output priority 0; }"
    docker.sh(f"{there} nft '{rules}; add rule ip t out meta skuid 1000 ip daddr {address(docker, 'web')} reject'")
    wait_path(docker, "app", "engine")
    assert ask(docker, "app", "web", "-u 0") == [address(docker, "app")] * 2
    assert ask(docker, "app", "web", seconds=2) == ask(docker, "web", "app", seconds=2) == REFUSED
    with docker.delaying("web"):
        assert ask(docker, "app", "web", "-u 0") == [address(docker, "app")] * 2
        assert ask(docker, "app", "web", seconds=2) == REFUSED

    # A new worker does not know who has called connect(), and must not connect as root in that user's place.
    docker.sh("appswitch fault add --to web --hang; docker exec app probe ask tcp web 7 &>held.txt &")
    wait_until(lambda: docker.ask("status")["injected_faults"][0]["hits"], docker.logs)
    docker.sh("appswitch up --upgrade; appswitch fault clear")
    docker.until("test -s held.txt")
    assert docker.sh("cat held.txt") == "ECONNREFUSED"
    docker.sh(f"{there} nft delete table ip t")
    wait_path(docker, "app", "direct")


@pytest.mark.extended
def test_an_unmanaged_listener_on_the_same_localhost_is_reached_with_and_without_a_delay(docker: Machine) -> None:
    there = enter(docker, "app", "engine")
    docker.sh(f"{there} python3 {PROBE} serve 9 127.0.0.1 &>/dev/null &")
    docker.until(f"{there} ss -Hltn sport 9 | grep .")
    question = "docker exec app probe ask tcp 127.0.0.1 9"
    assert docker.sh(question).split() == ["127.0.0.1"] * 2
    with docker.delaying("localhost"):
        assert docker.sh(question).split() == ["127.0.0.1"] * 2


@pytest.mark.extended
@pytest.mark.parametrize("namespace", ["process", "engine"])
def test_routes_and_qdiscs_that_arrive_later_hold_until_they_are_removed(docker: Machine, namespace: str) -> None:
    there, web = enter(docker, "app", namespace), address(docker, "web")
    qdisc = (
        "qdisc add dev eth0 root handle 1: htb",
        "class add dev eth0 parent 1: classid 1:1 htb rate 1mbit",
        "qdisc add dev eth0 parent 1:1 handle 2: pfifo limit 0",
        "filter add dev eth0 parent 1: protocol ip u32 match ip dport 7 0xffff flowid 1:1",
    )
    for add, remove in (
        (f"ip route add prohibit {web}", f"ip route del prohibit {web}"),
        ("; ".join(f"tc {each}" for each in qdisc), "tc qdisc del dev eth0 root"),
    ):
        docker.sh(f"{there} sh -ec '{add}'")
        assert "added routes or qdiscs" in wait_path(docker, "app", "engine")
        wait_until(lambda: ask(docker, "app", web, seconds=1) == REFUSED, docker.logs)
        if "tc" in add:
            assert "added routes" in wait_path(docker, "app", "engine")
            docker.until(
                f"{enter(docker, 'app', 'engine')} tc -s qdisc show dev eth0 parent 1:1 | grep 'dropped [1-9]'"
            )
        docker.sh(f"{there} {remove}")
        wait_path(docker, "app", "direct")
    assert ask(docker, "app", "web") == [address(docker, "app")] * 2


def test_a_deleted_or_replaced_default_route_holds(docker: Machine) -> None:
    own, engines = (f"{enter(docker, 'app', namespace)} ip route" for namespace in ("process", "engine"))
    before = docker.sh(engines)
    docker.sh(f"{own} del default")
    docker.until(f"! {engines} get 192.0.2.9")
    docker.sh(f"{own} add default via {address(docker, 'web')}")
    docker.until(f"{engines} get 192.0.2.9 | grep 'via {address(docker, 'web')} '")
    docker.sh(f"{own} replace default dev eth0")
    wait_path(docker, "app", "direct")
    assert docker.sh(engines) == before


@pytest.mark.extended
def test_a_proxy_learns_the_original_destination_of_redirected_connections(docker: Machine) -> None:
    options = "--network front --name proxy -l appswitch.expose=15002:15001"
    docker.sh(f"{RUN} -d {options} {BOX} probe original_destination 15001")
    docker.wait_service("proxy")
    rule = f"{enter(docker, 'proxy', 'engine')} iptables-nft -t nat -p tcp --dport 7 -j REDIRECT --to-ports 15001"
    docker.sh(f"{rule} -A OUTPUT; {rule} -A PREROUTING")
    wait_path(docker, "proxy", "engine")
    web, proxy = address(docker, "web"), address(docker, "proxy")
    assert docker.sh(f"docker exec proxy probe ask tcp {web} 7") == f"{web}:7"
    assert docker.sh(f"echo | busybox nc {proxy} 7") == f"{proxy}:7"
    assert docker.sh("echo | busybox nc 127.0.0.1 15002") == "EPERM"  # that socket is in the host's namespace


@pytest.mark.security
def test_a_kill_switch_holds_at_once_with_and_without_keys(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name bridged {SERVE}")
    docker.wait_service("bridged", 2)
    script = f"probe ask tcp {address(docker, 'bridged')} 7"
    for options in ("", "-l appswitch.weight=1"):
        steps = f"{script}; iptables-nft -A OUTPUT -p tcp -j REJECT; {script}"
        output = docker.sh(f"{RUN} --rm --cap-add NET_ADMIN {options} {BOX} sh -c '{steps}'")
        assert [line[:3] for line in output.splitlines() if "warning" not in line] == ["172", "ECO"], output


@pytest.mark.security
def test_groups_and_names_hold_on_the_engines_network_and_it_counts_the_traffic(docker: Machine) -> None:
    run = f"{RUN} -d --network front -l appswitch.tag.group"
    docker.sh(f"{run}=1 --name db {SERVE}; {run}=1 -l appswitch.path=engine --name friend {BOX}")
    docker.sh(f"{run}=2 -l appswitch.path=engine --name stranger {BOX}")
    docker.wait_service("db", 2)
    assert "appswitch.path" in wait_path(docker, "friend", "engine")
    assert ask(docker, "friend", "db.appswitch") == ask(docker, "friend", "db") == [address(docker, "friend")] * 2
    assert ask(docker, "stranger", address(docker, "db")) == REFUSED
    docker.attempt(f"setpriv --reuid 1000 busybox nc -w 1 {address(docker, 'db')} 7")
    assert "appswitch.ports" in docker.until("appswitch denials | grep appswitch.ports")
    flows = json.loads(docker.sh("appswitch flows --from friend --to db -o json"))
    assert {flow["transport"] for flow in flows if flow["port"] == 7} == {"egress"}
    assert "takes auto or engine" in docker.refusal(f"{RUN} --rm -l appswitch.path=bridge {BOX} true")


@pytest.mark.security
def test_rules_that_cannot_be_copied_stop_tcp(docker: Machine) -> None:
    for namespace in ("engine", "process"):
        docker.sh(f"{enter(docker, 'app', namespace)} iptables-legacy -t mangle -A OUTPUT -p tcp --dport 9 -j DROP")
    docker.until("appswitch inspect app | grep 'cannot be applied'")
    assert ask(docker, "app", "web")[0] == ask(docker, "web", "app")[0] == "no"


@pytest.mark.extended
def test_a_free_address_of_the_names_range_is_outside_in_both_directions(docker: Machine) -> None:
    (docker.folder / "probe").write_text(docker.sh("docker exec web cat /bin/probe"))
    docker.sh(
        "ip netns add lan; ip link add out up type veth peer eth0 netns lan; ip address add 192.0.2.2/24 dev out; "
        "ip -n lan link set eth0 up; ip -n lan address add 100.101.0.5/32 dev eth0; "
        "ip -n lan address add 192.0.2.1/24 dev eth0; ip -n lan route add 192.0.2.2 dev eth0 src 100.101.0.5; "
        "ip route add default via 192.0.2.1; ip netns exec lan python3 probe serve 7 100.101.0.5 &>/dev/null &"
    )
    docker.sh(f"{RUN} -d --name public -p 7:7 -p 7:7/udp {SERVE}")
    wait_until(lambda: ask(docker, "public", "100.101.0.5") == ["192.0.2.2"] * 2, docker.logs)
    for protocol in ("tcp", "udp"):
        assert docker.until(f"ip netns exec lan python3 probe ask {protocol} 192.0.2.2 7 | grep ^100.101.0.5")
    docker.sh(f"{RUN} -d --network front -l appswitch.tag.group=1 -l appswitch.path=engine --name grouped {BOX}")
    assert ask(docker, "grouped", "100.101.0.5") == REFUSED
