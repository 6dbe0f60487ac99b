"""A container's allow list also holds on its engine's network, and against the engine's resolver."""

from external.containers import dockerd
from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine

GATEWAY, CLIENT = "10.91.0.1", "10.91.0.10"


def test_the_engines_resolver_and_network_are_no_way_out(machine: Machine) -> None:
    dockerd.set_up(machine, {"dns": [GATEWAY]})
    machine.sh("docker network create --subnet 10.91.0.0/24 shop")
    label = f"appswitch.egress-allow='good.test {GATEWAY}:7'"
    machine.sh(f"{RUN} -d --name client --network shop --ip {CLIENT} -l {label} {BOX}; docker cp client:/bin/probe .")
    for server in (f"resolver {GATEWAY}", f"serve 7 {GATEWAY}", f"serve 8 {GATEWAY}"):  # this resolver knows any name
        machine.sh(f"./probe {server} &>/dev/null &")
    machine.until(f"ss -Hlun | grep {GATEWAY}:53 && test $(ss -Hltn src {GATEWAY} | wc -l) = 2")
    sandbox = machine.sh("docker inspect -f '{{.NetworkSettings.SandboxKey}}' client").strip()
    port = machine.sh(f"nsenter --net={sandbox} ss -Hltn src 127.0.0.11").split()[3].partition(":")[2]

    actions = ["dig good.test", "dig evil.test", "dig evil.test 127.0.0.11 tcp", f"dig evil.test {GATEWAY}"]
    actions += [f"ask tcp {GATEWAY} 7", f"ask tcp {GATEWAY} 8", f"ask tcp 127.0.0.11 {port}"]
    script = "; ".join(f"probe {action}" for action in actions)
    *names, listed, unlisted, resolver = machine.sh(f"docker exec client sh -c '{script}'").splitlines()
    assert [name == "unknown" for name in names] == [False, True, True, True]
    assert listed.startswith(CLIENT)
    assert (unlisted, resolver) == ("EACCES", "ECONNREFUSED")
