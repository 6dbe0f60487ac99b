"""A container's allow list holds on its engine's network, against resolvers, and for all that share its network."""

import shlex
from pathlib import Path

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = [pytest.mark.slow, pytest.mark.security]

GATEWAY, CLIENT, SITE, GIVEN = "10.91.0.1", "10.91.0.10", "192.0.2.1", "192.0.2.53"
LIST = "-l appswitch.egress-allow=good.test:7"
UDP6 = "from socket import *; c = socket(AF_INET6, SOCK_DGRAM); c.connect(('fd00:91::1', 8)); c.send(b''); c.recv(1)"


def probe(machine: Machine, container: str, *actions: str) -> list[str]:
    script = "; ".join(f"probe {action}" for action in actions)
    return machine.sh(f"docker exec {container} sh -c '{script}'").splitlines()


@pytest.fixture(scope="module", autouse=True)
def engine(machine: Machine) -> None:
    dockerd.set_up(machine, {"dns": [GATEWAY]})
    machine.sh("docker network create --subnet 10.91.0.0/24 --ipv6 --subnet fd00:91::/64 shop")


def test_the_engines_resolver_and_network_are_no_way_out(machine: Machine) -> None:
    label = f"appswitch.egress-allow='good.test {GATEWAY}:7'"
    machine.sh(f"{RUN} -d --name client --network shop --ip {CLIENT} -l {label} {BOX}; docker cp client:/bin/probe .")
    machine.sh(f"ip address add {SITE}/32 dev lo")
    for address in (GATEWAY, SITE):  # these resolvers know any name
        for server in ("resolver", "serve 7", "serve 8"):
            machine.sh(f"./probe {server} {address} &>/dev/null &")
        machine.until(f"test $(ss -Hlntu src {address} | wc -l) = 5")
    sandbox = machine.sh("docker inspect -f '{{.NetworkSettings.SandboxKey}}' client").strip()
    port = machine.sh(f"nsenter --net={sandbox} ss -Hltn src 127.0.0.11").split()[3].partition(":")[2]

    actions = ["dig good.test", "dig evil.test", "dig evil.test 127.0.0.11 tcp", f"dig evil.test {GATEWAY}"]
    actions += [f"ask tcp {GATEWAY} 7", f"ask tcp {GATEWAY} 8", f"ask tcp 127.0.0.11 {port}"]
    *names, listed, unlisted, resolver = probe(machine, "client", *actions)
    assert [name == "unknown" for name in names] == [False, True, True, True]
    assert listed.startswith(CLIENT)
    assert (unlisted, resolver) == ("EACCES", "ECONNREFUSED")
    assert "Permission denied" in machine.refusal(f'docker exec client /usr/bin/python3 -c "{UDP6}"')

    # On the default bridge, the server of --dns answers. An exec's grant is the container's, and outlives that exec.
    machine.sh(f"echo nameserver {SITE} >/etc/resolv.conf; ip address add {GIVEN}/32 dev lo")
    machine.sh(f"./probe zone {GIVEN} good.test={SITE} evil.test={SITE} &>/dev/null &")
    machine.until(f"ss -Hlnu src {GIVEN} | grep -q .")
    machine.sh(f"{RUN} -d --name bridged --dns {GIVEN} {LIST} {BOX}")
    actions = [f"ping {SITE}", f"ask tcp {SITE} 7", "look_up evil.test", "look_up good.test"]
    assert probe(machine, "bridged", *actions) == ["EHOSTUNREACH", "EACCES", "unknown", SITE]
    asked = [f"ask {protocol} {SITE} {port}" for port in (7, 8) for protocol in ("tcp", "udp")]
    own = dockerd.address(machine, "bridged")
    held = [f"{own} {SITE}", own, "EACCES", "EHOSTUNREACH"]
    assert probe(machine, "bridged", *asked) == held

    # A container without keys takes the list with the identity. One with another list gets a namespace of its own.
    machine.sh(f"{RUN} -d --name plain --network container:bridged {BOX}")
    assert probe(machine, "plain", *asked, "look_up evil.test") == [*held, "unknown"]
    machine.sh("appswitch allow bridged good.test:8")  # a change reaches all of them, and later execs
    assert probe(machine, "plain", *asked[2:]) == held[:2]
    # So does one with a key that has nothing to do with the list, although it has a namespace of its own.
    machine.sh(f"{RUN} -d --name tagged --network container:bridged -l appswitch.tag.role=logs {BOX}")
    actions = ["look_up evil.test", "look_up good.test", f"ask tcp {SITE} 8", f"ask tcp {GATEWAY} 8"]
    assert probe(machine, "tagged", *actions) == ["unknown", SITE, held[0], "EACCES"]
    machine.sh(f"appswitch allow bridged {GATEWAY}:8")
    assert probe(machine, "tagged", actions[-1]) == [f"{own} {GATEWAY}"]
    machine.sh(f"{RUN} -d --name denied -l appswitch.egress=deny {BOX}")
    sidecar = f"{RUN} --rm --network container:denied -l appswitch.tag.role=logs {BOX}"
    assert machine.sh(f"{sidecar} probe ask tcp {SITE} 7") == "EACCES"
    twin = f"{RUN} -d -l appswitch.name=twin"
    machine.sh(f"{twin} --name free {BOX}")
    machine.sh(f"{twin} --name joined --network container:free --pid container:free {LIST} {BOX}")
    assert probe(machine, "joined", f"ask udp {SITE} 8", "look_up evil.test") == ["EHOSTUNREACH", "unknown"]
    machine.refusal("docker exec joined readlink /proc/1/ns/net")  # reading this needs the right to trace
    # Docker's server is usually asked before the table, and would forward the name.
    assert probe(machine, "client", "dig twin")[0].startswith("100.")

    # Docker would forward to the container's own server, which could then grant any address.
    machine.sh(f"{RUN} -d --name serving --network shop --dns 127.0.0.1 -l {label} {BOX} probe resolver 127.0.0.1")
    assert probe(machine, "serving", "dig good.test", f"ping {SITE}") == [SITE, SITE]

    for command in (f"{RUN} --cap-add NET_ADMIN --network container:bridged {BOX}", "docker exec --privileged bridged"):
        assert "cannot be enforced with CAP_NET_ADMIN" in machine.refusal(f"{command} true")


def test_aliases_need_no_entry_and_extra_hosts_can_be_listed(machine: Machine) -> None:
    upstream, added, forged, bridge = "192.0.2.54", "192.0.2.7", "192.0.2.8", "172.17.0.1"
    machine.sh(f"for each in {upstream} {added} {forged}; do ip address add $each/32 dev lo; done")
    zone = f"python3 {Path(__file__).parent}/src/probe.py zone"
    machine.sh(f"{zone} {upstream} >asked.log & {zone} {forged} good.test={forged} &>/dev/null &")
    machine.until(f"ss -Hlnu src {upstream} | grep -q . && ss -Hlnu src {forged} | grep -q .")
    machine.sh("docker network create --subnet 10.92.0.0/24 back")
    machine.sh(f"{RUN} -d --name shop_db --network shop --network-alias store --ip 10.91.0.20 {BOX} probe serve 7")
    machine.sh(f"{RUN} -d --name apart --network back --network-alias hidden {BOX}")
    hosts = f"--add-host host.docker.internal:host-gateway --add-host added.test:{added}"
    label = "appswitch.egress-allow='host.docker.internal:9 added.test good.test'"
    machine.sh(f"{RUN} -d --name app --network shop --link shop_db:Database --dns {upstream} {hosts} -l {label} {BOX}")
    machine.wait_service("shop_db", 2)

    names = ["store", "shop_db", "store.shop", "database", "hidden"]
    assert probe(machine, "app", *(f"look_up {name}" for name in names)) == [*["10.91.0.20"] * 4, "unknown"]
    assert probe(machine, "app", "ask tcp store 7")[0].endswith("10.91.0.20")
    # Nothing listens there, so a refusal means that the list has let the connection out.
    actions = ["ask tcp host.docker.internal 9", "ask udp added.test 9", "ask tcp host.docker.internal 10"]
    assert probe(machine, "app", *actions) == ["ECONNREFUSED", "ECONNREFUSED", "EACCES"]
    denials = {(row["destination"], row["dns_name"]) for row in machine.ask("denials") if row["client"] == "app"}
    assert denials == {("hidden", "hidden"), (bridge, "host.docker.internal")}
    suggested = machine.sh("appswitch policy suggest --allow-list app").split()
    assert {"host.docker.internal:9", "added.test:9"} <= set(suggested)
    assert {row["dns_name"] for row in machine.ask("flows")["flows"] if row["destination"] == added} == {"added.test"}

    machine.sh(f"docker exec app sh -c 'echo {forged} added.test >/etc/hosts'")
    assert probe(machine, "app", "ask tcp added.test 9") == ["EACCES"]
    machine.sh("docker network connect --alias cache --ip 10.91.0.21 shop apart")
    machine.until("docker exec app probe look_up cache | grep 10.91.0.21")
    machine.sh("docker rename apart renamed")
    machine.until("docker exec app probe look_up renamed | grep 10.91.0.21")
    assert probe(machine, "app", "look_up hidden") == ["unknown"]
    machine.sh("docker rm -f shop_db")
    machine.wait_service("shop_db", 0)
    machine.until("docker exec app probe look_up store | grep unknown")
    assert (machine.folder / "asked.log").read_text() == ""

    machine.sh(f"docker exec app sh -c 'echo nameserver {forged} >/etc/resolv.conf'; docker restart -t 0 app")
    assert probe(machine, "app", "look_up good.test", f"ask tcp {forged} 9") == ["unknown", "EACCES"]


def test_an_empty_label_is_refused(machine: Machine) -> None:
    for options in ("-l appswitch.egress-allow=", "--network host -l appswitch.egress-allow="):
        assert "egress-allow is empty, so it would restrict" in machine.refusal(f"{RUN} --rm {options} {BOX} true")


def test_direct_dns_and_a_link_to_an_outside_name(machine: Machine) -> None:
    echo = "192.0.2.153"
    resolver = "192.0.2.154"
    script = "/usr/bin/python3 -c " + shlex.quote((Path(__file__).parent / "src/direct_dns.py").read_text())
    labels = f"-l appswitch.direct-dns=true -l appswitch.egress-allow='{echo}:53 {resolver} good.test'"
    machine.sh(f"{RUN} -d --name direct --network shop --dns {resolver} {labels} -l appswitch.link=db=good.test {BOX}")
    machine.sh(
        f"ip address add {echo}/32 dev lo; ip address add {resolver}/32 dev lo; docker cp direct:/bin/probe zone"
    )
    machine.sh(f"{script} serve {echo} &>/dev/null & ./zone zone {resolver} good.test={SITE} &>/dev/null &")
    for address in (echo, resolver):
        machine.until(f"ss -Hlnu src {address} | grep -q .")
    assert machine.sh(f"docker exec direct {script} ask {echo}").split() == ["5", "2"]
    actions = ["look_up db", "dig evil.test", f"ask tcp {resolver} 53", f"ask udp {resolver} 53"]
    assert probe(machine, "direct", *actions) == [SITE, "unknown", "EACCES", "EHOSTUNREACH"]
