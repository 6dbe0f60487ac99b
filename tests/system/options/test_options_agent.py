"""The options of `kubernetes agent` have their effect. The switches are real, and the API server is a mock."""

import sys
import threading
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from appswitch.features.kubernetes import probe
from appswitch.model.containers import detours
from appswitch.table.store import Table
from support.hosts import network_address, real_address
from support.program import wait_until
from system.options import api_server
from system.secure import using

pytestmark = pytest.mark.slow


class Kubernetes:
    """Starts agents. Each has a mock of the API server on its host, and the mocks share the Secret."""

    def __init__(self, stack):
        self.secret, self.available, self._stack = {}, threading.Event(), stack

    def agent(self, host, *options):
        kubeconfig = self._stack.enter_context(api_server.serving(host, self.secret, self.available))
        command = [str(Path(sys.executable).with_name("appswitch")), "kubernetes", "agent"]
        agent = host.start([*command, "--kubeconfig", str(kubeconfig), *options], "agent", host.mode.switch_owner)
        self._stack.callback(agent.stop)
        return agent


@pytest.fixture
def kubernetes(hosts):
    """It depends on `hosts`, so that the agents end before their switches."""
    with ExitStack() as stack:
        yield Kubernetes(stack)


def reported_pods(host):
    with closing(Table(str(host.run_dir / "table"), readonly=True)) as table:
        return table.cluster_ips.leased_pods()


def test_the_agent_reports_its_nodes_pods_and_its_own_state(hosts, kubernetes):
    [host] = hosts(1)
    host.up(*using.LEAN)
    ready, status = host.base / "ready", host.base / "status"
    agent = kubernetes.agent(host, "--node", "node-1", "--ready-file", str(ready), "--status-file", str(status))
    agent.wait_output("waiting for the API server")
    wait_until(lambda: "waiting for the API server" in probe.main("ready", str(status)), agent.__str__)
    assert not ready.exists()

    kubernetes.available.set()
    wait_until(lambda: probe.main("ready", str(status)) == "", agent.__str__)
    assert ready.exists()
    [(name, pod)] = reported_pods(host).items()
    assert (name, dict(pod.tags)["k8s.label.app"], pod.detour) == ("shop/web", "web", detours.OTHER_POLICY)
    assert agent.terminate() == 0


@pytest.mark.security
def test_agents_form_a_secure_cluster_and_ignore_other_policies(hosts, kubernetes, actor_on):
    using.need_wireguard()
    first, second = lab = hosts(2, networks=2)
    kubernetes.available.set()
    for host, pod in ((first, "shop/web"), (second, "shop/db")):
        host.up(*using.LEAN)
        node = "--node", f"node-{host.number}", "--node-address", host.addresses[1]
        cluster = "--cluster-secret", api_server.SECRET, "--secure", "--tunnel-range", "10.200.0.0/16"
        agent = kubernetes.agent(host, *node, *cluster, "--port-range", "40000-40009", "--ignore-other-policies")
        agent.wait_output(f"this node is node-{host.number} in the cluster")
        wait_until(lambda: kubernetes.secret, agent.__str__)
        assert wait_until(partial(reported_pods, host), agent.__str__)[pod].detour == ""
    assert kubernetes.secret.keys() == {"token", "authority"}
    lab.await_members()
    members = {row["name"]: network_address(row) for row in first.members()}
    assert members == {"node-1": first.addresses[1], "node-2": second.addresses[1]}

    actor_on(second, "db")("greet(listen(80), 'hello')")
    address, port = real_address(first.wait_service("db")[0])
    assert address.startswith("10.200.")
    assert port in range(40000, 40010)
    assert actor_on(first, "client")("outcome('db', 80)") == "hello"


@pytest.mark.security
def test_an_agent_creates_a_secure_cluster_unless_told_otherwise_and_keeps_an_existing_one(hosts, kubernetes):
    def is_secure_under_agent(*options):
        status.unlink(missing_ok=True)
        agent = kubernetes.agent(host, *node, "--status-file", str(status), *options)
        wait_until(lambda: probe.main("ready", str(status)) == "" and kubernetes.secret, agent.__str__)
        assert agent.terminate() == 0
        return host.ask("status")["cluster"]["secure"]

    using.need_wireguard()
    [host] = hosts(1, env={"APPSWITCH_SECURE": ""})
    host.up(*using.LEAN)
    kubernetes.available.set()
    status = host.base / "status"
    node = "--node", "node-1", "--node-address", host.address, "--cluster-secret", api_server.SECRET
    assert not is_secure_under_agent("--unencrypted")
    assert not is_secure_under_agent()
    host.cli("leave")
    kubernetes.secret.clear()
    assert is_secure_under_agent()
    assert kubernetes.secret.keys() == {"token", "authority"}
