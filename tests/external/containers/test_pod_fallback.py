"""Pods on two nodes use the pod network while the nodes' own ports are blocked. The test plays the node agents."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial

import pytest

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ReportKubernetes
from appswitch.model.routing.cluster_ip import MAX_LEASE
from external.containers import kubelet
from external.containers.kubelet import endpoint
from external.containers.machine import Machine
from support.hosts import Hosts
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

SERVICE, SERVER = "10.96.0.10", "10.99.1.2"
REPORT = ReportKubernetes(
    services={
        f"{SERVICE} 80": ("web.default.svc", [f"{SERVER} 8080"]),
        f"{SERVICE} 81": ("both.default.svc", [f"{SERVER} 8080", "10.99.1.3 8081"]),
    },
    pods={f"default/{name}": ([], False, name) for name in ("client", "web", "spare")},
    lease=MAX_LEASE,
)
REFUSALS = """table ip refusals {
    chain refuse { meta l4proto tcp reject with tcp reset; }
    chain input {
        type filter hook input priority 0;
        tcp dport %s tcp flags syn numgen inc mod 1000 vmap { 4: jump refuse, 9: drop, 10: jump refuse };
    }
}"""


def report(machine: Machine, done: threading.Event) -> None:
    while not done.wait(0.1):  # an upgrade ends the connection
        with suppress(SwitchError):
            if switch := client.connect(RunDir(str(machine.run_dir)), uid=0):
                with switch:
                    while switch.request(REPORT) and not done.wait(0.5):
                        pass


@dataclass
class Pods:
    """The pod `client` on the node `near`, and the pod `web` on `far`, whose row is `row`."""

    near: Machine
    far: Machine
    row: dict
    run: Callable[[str], str]

    @property
    def real_port(self) -> str:
        return self.row["address"].rpartition(":")[2]

    def ask(self, address: str = SERVER, port: int = 8080) -> tuple[str, str]:
        """The server's answer, and the transport of the last connection."""
        answer = self.run(endpoint(f"ask {address} {port} 4"))
        flows = json.loads(self.near.sh("appswitch flows --from client.default.pod --last 1 -o json"))
        return answer.split()[0], flows[0]["transport"]

    def block_real_port(self, action: str) -> None:
        rule = f"add rule ip t c tcp dport {self.real_port} {action}"
        self.far.sh(f"nft 'add table ip t; add chain ip t c {{ type filter hook input priority 0; }}; {rule}'")
        self.near.sh("appswitch up --upgrade")  # a new worker trusts no earlier connection


@pytest.fixture
def pods(request, engines, appswitch_command) -> Iterator[Pods]:
    """Its parameter has further options for the first node's switch."""
    with ExitStack() as stack:
        stack.callback((hosts := Hosts(2, appswitch_command)).close)
        near, far = nodes = [stack.enter_context(Machine(hosts[number].namespace.enter())) for number in (0, 1)]
        near.up(f"--node-name near --node-interface eth0 {getattr(request, 'param', '')}")
        far.up(f"--join {near.sh('appswitch token 2>/dev/null')} --node-name far")
        kubelets, done = [], threading.Event()
        for number, node in enumerate(nodes):
            node.sh(f"ip route add 10.99.{1 - number}.0/24 via {hosts[1 - number].address}")
            kubelets.append(kubelet.set_up(node, (f"10.99.{number}.0/24",)))
            (agent := threading.Thread(target=report, args=(node, done))).start()
            stack.callback(agent.join)
        stack.callback(done.set)
        kubelets[1].start(kubelets[1].pod("web", {}), "main", endpoint("serve web 8080"))
        kubelets[1].start(kubelets[1].pod("spare", {}), "main", endpoint("serve spare 8081"))
        near.wait_service("spare.default.pod")
        pod = kubelets[0].start(kubelets[0].pod("client", {}), "main")
        [row] = near.wait_service("web.default.pod")
        made = Pods(near, far, row, partial(kubelets[0].exec, pod))
        wait_until(lambda: made.ask() == ("web", "remote"), near.logs)
        assert made.ask(SERVICE, 80) == made.ask(row["vip"]) == ("web", "remote")
        yield made


@pytest.mark.extended
def test_a_connect_falls_back_to_the_pod_network_and_status_says_so(pods: Pods) -> None:
    assert not pods.near.ask("status")["problems"]
    both = [f"{at} {SERVICE}:81 10.99.0.2" for at in ("spare 10.99.1.3:8081", f"web {SERVER}:8080")]
    before = pods.near.calls_in_python()
    assert pods.run(endpoint(f"ask {SERVICE} 81 200")).splitlines() == both
    assert pods.near.calls_in_python() - before < 100
    # Connects that the core has begun go on to the other endpoint: after a refusal, and after a late refusal.
    pods.far.sh(f"nft -f - <<'END'\n{REFUSALS % pods.real_port}\nEND")
    assert pods.run(endpoint(f"ask {SERVICE} 81 100")).splitlines() == both
    pods.block_real_port("drop")
    assert pods.ask() == pods.ask(pods.row["vip"]) == ("web", "egress")
    assert "direct connections to far fail" in pods.near.sh("appswitch status")
    with pods.near.delaying(SERVER):
        assert pods.ask() == ("web", "egress")


@pytest.mark.extended
def test_a_delayed_connect_falls_back_too(pods: Pods) -> None:
    pods.block_real_port("reject with tcp reset")
    with pods.near.delaying(SERVICE):
        assert pods.run(endpoint(f"ask {SERVICE} 80 4")) == f"web {SERVER}:8080 {SERVICE}:80 10.99.0.2"
    assert "direct connections to far fail" in pods.near.sh("appswitch status")


@pytest.mark.parametrize("pods", ["--secure"], indirect=True)
def test_a_secure_cluster_never_falls_back(pods: Pods) -> None:
    pods.block_real_port("reject with tcp reset")
    for address, port in ((SERVER, 8080), (SERVICE, 80), (pods.row["vip"], 8080)):
        assert pods.run(endpoint(f"ask {address} {port} 1")) == "ECONNREFUSED"
    with pods.near.delaying(SERVICE):
        assert pods.run(endpoint(f"ask {SERVICE} 80 1")) == "ECONNREFUSED"
        assert pods.run(endpoint(f"ask {SERVICE} 81 20")) == f"spare 10.99.1.3:8081 {SERVICE}:81 10.99.0.2"
