"""Connects to ClusterIPs. The test plays the node agent. There is no kube-proxy: the node rejects the Service range."""

import json
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from appswitch.features.kubernetes.state import Report, messages
from appswitch.model.routing.cluster_ip import MAX_LEASE
from external.containers import kubelet
from external.containers.kubelet import endpoint
from external.containers.machine import Machine
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

SERVICE, SERVICE6 = "10.96.0.10", "fd00:96::10"
#: In the order of their addresses, from .2 on. `idle` does not listen.
PODS = {"client": {}, "a": {}, "b": {}, "idle": {}, "secret": {"appswitch.tag.group": "1"}, "plain": {}}
ADDRESS = {name: f"10.99.0.{number}" for number, name in enumerate(PODS, 2)}
BY_KUBE_PROXY = {"ECONNREFUSED"}


class Node:
    def __init__(self, machine: Machine) -> None:
        self.machine, self.kubelet = machine, kubelet.set_up(machine, ("10.99.0.0/24", "fd00:99::/64"))
        self.pods: dict[str, kubelet.Pod] = {}
        for name, annotations in PODS.items():
            pod = self.pods[name] = self.kubelet.pod(name, annotations, "" if name == "plain" else "appswitch")
            command = "sleep inf" if name in ("client", "idle") else endpoint(f"serve {name} 8080")
            container = self.kubelet.start(pod, "main", command)
            if name == "client":
                self._client = container
        machine.sh(
            "nft 'add table ip t; add chain ip t c { type filter hook prerouting priority 0; }; "
            "add rule ip t c ip daddr 10.96.0.0/16 tcp dport 80 reject with tcp reset'"
        )
        for name in ("a", "b", "secret"):
            machine.wait_service(f"{name}.default.pod")
        wait_until(lambda: self.ask(1, ADDRESS["plain"], 8080) != {"ECONNREFUSED"}, machine.logs)
        self._lock, self._connection = threading.Lock(), None
        self._sent: Report = {}
        self._report: Report | None = None

    def ask(self, times: int = 40, address: str = SERVICE, port: int = 80) -> set[str]:
        return set(self.kubelet.exec(self._client, endpoint(f"ask {address} {port} {times}")).splitlines())

    def report(self, *names: str, selected: str = "", limited: str = "", **more: Any) -> None:
        services = {f"{SERVICE} 80": ("web.default.svc", [f"{ADDRESS[name]} 8080" for name in names]), **more}
        pods = {f"default/{name}": ([f"k8s.label.app={name}"], name == selected, name) for name in self.pods}
        if limited:
            pods[f"default/{limited}"] += ("bandwidth",)
        self._report = {"services": services, "pods": pods}
        self.renew()

    def renew(self) -> None:
        with self._lock:
            if self._report is None:
                return
            try:
                if self._connection is None:
                    self._connection, self._sent = client.connect(RunDir(str(self.machine.run_dir)), uid=0), {}
                for message in messages(self._sent, report := self._report, MAX_LEASE):
                    self._connection.request(message)
                self._sent = report
            except SwitchError:
                self._connection.close()
                self._connection = None
                raise

    def stop_agent(self) -> None:
        with self._lock:
            if self._connection is not None:
                self._connection.close()
            self._report = self._connection = None

    def flows(self, count: int) -> list[dict[str, Any]]:
        return json.loads(self.machine.sh(f"appswitch flows --from client.default.pod --last {count} -o json"))

    def transports(self, count: int) -> set[tuple[str, str]]:
        """Of the last flows: the service, and whether it was direct."""
        flows = self.flows(count)
        return {(flow["service"], "routed" if flow["transport"] == "egress" else "direct") for flow in flows}


@pytest.fixture(scope="module")
def node(machine: Machine) -> Iterator[Node]:
    made, done = Node(machine), threading.Event()

    def heartbeat() -> None:
        while not done.wait(0.2):
            with suppress(SwitchError):
                made.renew()

    thread = threading.Thread(target=heartbeat)
    thread.start()
    yield made
    done.set()
    thread.join()
    made.stop_agent()


def answers(*names: str) -> set[str]:
    return {f"{name} {ADDRESS[name]}:8080 {SERVICE}:80 {ADDRESS['client']}" for name in names}


def test_a_connect_goes_straight_to_the_endpoints_and_both_sides_see_what_kube_proxy_shows(node: Node) -> None:
    node.report("a", "b", **{f"{SERVICE6} 80": ("web.default.svc", ["fd00:99::3 8080"])})
    assert node.ask() == answers("a", "b")
    assert node.transports(40) == {("a.default.pod", "direct"), ("b.default.pod", "direct")}
    assert node.ask(2, SERVICE6) == {f"a fd00:99::3:8080 {SERVICE6}:80 fd00:99::2"}
    assert "k8s.label.app=a" in node.machine.wait_service("a.default.pod")[0]["tags"]


def test_the_core_answers_and_follows_a_new_report(node: Node) -> None:
    for names in (["a", "b"], ["b"]):
        node.report(*names)
        before = node.machine.calls_in_python()
        assert node.ask(200) == answers(*names)
        assert node.machine.calls_in_python() - before < 50


@pytest.mark.extended
def test_an_injected_fault_applies_to_a_service_that_the_core_has_cached(node: Node) -> None:
    node.report("a", "plain")
    assert node.ask() == answers("a", "plain")
    try:
        node.machine.sh("appswitch fault add --to web.default.svc:80 --refuse --first 10")
        node.machine.sh("appswitch fault add --to web.default.svc --connect-delay 1ms")
        assert node.ask(10) == {"ECONNREFUSED"}
        assert node.ask() == answers("a", "plain")
    finally:
        cleared = json.loads(node.machine.sh("appswitch fault clear -o json"))
    assert [row["hits"] for row in cleared] == [10, 40]


def test_endpoints_on_the_pod_network_get_their_share(node: Node) -> None:
    node.report("a", "b", "plain", selected="b")
    before = node.machine.calls_in_python()
    assert node.ask(200) == answers("a", "b", "plain")
    assert node.machine.calls_in_python() - before < 50
    assert node.transports(80) == {("a.default.pod", "direct"), ("b.default.pod", "routed"), (None, "routed")}


@pytest.mark.extended
def test_a_pod_on_the_pod_network_or_among_the_endpoints_sends_to_the_cluster_ip(node: Node) -> None:
    node.machine.sh("echo \"default = 'allow'\" >open.toml; appswitch policy apply open.toml")
    node.report("client")
    node.ask(2)
    assert node.transports(2) != {("web.default.svc", "routed")}  # a policy needs the client's own address
    node.machine.sh("appswitch policy rollback 0")
    for names, how in ((["a"], {"selected": "client"}), (["a"], {"limited": "client"}), (["a", "client"], {})):
        node.report(*names, **how)
        assert node.ask(2) == BY_KUBE_PROXY
        assert node.transports(2) == {("web.default.svc", "routed")}
    before = node.machine.ask("status")["counters"]["core_calls"]
    assert node.ask(200) == BY_KUBE_PROXY
    assert node.machine.ask("status")["counters"]["core_calls"] - before > 250  # each connect, and half have a SO_ERROR
    node.report("secret", limited="client")
    assert node.ask(2) == {"EACCES"}
    assert "engine: it has a bandwidth annotation" in node.machine.sh("appswitch inspect client.default.pod")
    node.report(limited="a", selected="b")
    for name in ("a", "b"):  # their virtual IPs lead over the pod network, too
        [answer] = node.ask(2, vip := node.machine.wait_service(f"{name}.default.pod")[0]["vip"], 8080)
        assert answer == f"{name} {ADDRESS[name]}:8080 {vip}:8080 {ADDRESS['client']}"
        assert node.transports(2) == {(f"{name}.default.pod", "routed")}


@pytest.mark.security
def test_an_endpoint_that_refuses_or_is_denied_is_skipped(node: Node) -> None:
    node.report("idle", "secret", "a")
    assert node.ask() == answers("a")
    for names, error in ((["secret"], "EACCES"), (["idle"], "ECONNREFUSED"), ([], "ECONNREFUSED")):
        node.report(*names)
        assert node.ask(2) == {error}
    assert node.flows(1)[0]["service"] == "web.default.svc"


def test_a_connect_fails_over_from_a_listener_that_has_just_closed(node: Node) -> None:
    node.kubelet.start(node.pods["idle"], "once", endpoint("serve idle 8080 1"))
    node.machine.wait_service("idle.default.pod")
    node.report("idle", "a")
    assert node.ask() == answers("idle", "a")


def test_resolve_explains_a_cluster_ip(node: Node) -> None:
    for names, outcome in ((["secret", "a"], "allowed"), (["secret"], "denied"), ([], "refused")):
        node.report(*names)
        _, output = node.machine.attempt(f"appswitch resolve {SERVICE}:80 --as client.default.pod")
        assert outcome in output
        assert "web.default.svc" in output


@pytest.mark.security
def test_an_allow_list_judges_a_service_by_its_name_with_and_without_the_agent(node: Node) -> None:
    machine, zone = node.machine, "default.svc.cluster.local"
    cache, aliased, forged = "192.0.2.53", "192.0.2.7", "192.0.2.8"  # the first is a DNS cache on the node
    listed, unlisted, of_pods = "10.96.1.1", "10.96.1.2", "10.96.1.3"
    hosts = machine.folder / "listed/etc-hosts"
    hosts.parent.mkdir()
    hosts.write_text(f"{aliased} aliased.test\n")
    pod = node.kubelet.pod("listed", {"appswitch.egress-allow": f"db.{zone}:80 aliased.test good.test"}, dns=cache)
    main = node.kubelet.start(pod, "main", hosts=hosts)
    probe = f"python3 {Path(__file__).parent}/src/probe.py"
    machine.sh(f"for each in {cache} {aliased} {forged}; do ip address add $each/32 dev lo; done")
    machine.sh(f"{probe} zone {cache} db.{zone}={listed} >asked.log &")
    machine.sh(f"{probe} zone {forged} good.test={forged} &>/dev/null &")
    machine.until("test $(ss -Hlnu sport 53 src 192.0.2.0/24 | wc -l) = 2")

    def ask(*targets: str, container: str = main) -> list[str]:
        """The server's name, or the error. ECONNREFUSED means that the list has let the connection out."""
        return [node.kubelet.exec(container, endpoint(f"ask {each} 80 2")).split()[0] for each in targets]

    services = {listed: ("db", "plain"), unlisted: ("other", "plain"), of_pods: ("pods", "a")}
    node.pods["listed"] = pod
    node.report(**{f"{ip} 80": (f"{name}.default.svc", [f"{ADDRESS[to]} 8080"]) for ip, (name, to) in services.items()})
    assert ask("db", "pods", "pods.default", "aliased.test") == ["plain", "a", "a", "ECONNREFUSED"]
    assert ask(unlisted, ADDRESS["plain"], "other", "evil.test") == ["EACCES", "EACCES", "[Errno", "[Errno"]
    denials = [row for row in machine.ask("denials") if row["client"] == "listed.default.pod"]
    assert {row["destination"] for row in denials} == {unlisted, ADDRESS["plain"], f"other.{zone}", "evil.test"}
    suggested = machine.sh("appswitch policy suggest --allow-list listed.default.pod")
    assert f"\ndb.{zone}:80\n" in suggested
    assert ":8080" not in suggested

    node.stop_agent()
    wait_until(lambda: ask("db") == ["ECONNREFUSED"], machine.logs)
    assert ask("pods", unlisted) == ["ECONNREFUSED", "EACCES"]
    assert set((machine.folder / "asked.log").read_text().split()) == {f"db.{zone}"}

    # Its edits reach the pod's next container, and allow nothing there.
    edits = f"echo {forged} aliased.test >/etc/hosts; echo nameserver {forged} >/etc/resolv.conf"
    assert node.kubelet.exec(main, f"sh -c '{edits}'") == ""
    restarted = node.kubelet.start(pod, "restarted", hosts=hosts)
    assert ask("aliased.test", "good.test", forged, container=restarted) == ["EACCES", "[Errno", "EACCES"]


@pytest.mark.security
def test_a_cut_judges_a_connection_by_its_endpoint(node: Node) -> None:
    services = {f"{SERVICE} {port}": ("echo", [f"{ADDRESS[name]} 7"]) for name, port in (("a", 81), ("b", 82))}
    node.report(selected="b", **services)  # one connection is direct, and one is on the pod network
    for name, port in (("a", 81), ("b", 82)):
        node.kubelet.start(node.pods[name], "echo", "nc -ll -p 7 -e sleep inf")
        node.machine.wait_service(f"{name}.default.pod", 2)
        node.kubelet.start(node.pods["client"], name, f"sh -c 'sleep inf | nc {SERVICE} {port}'")
    node.machine.until("test $(appswitch ps --connections | grep -c ':7 ') = 2")

    def cut(port: int) -> str:
        policy = f'default = "deny"\n[[rule]]\nto = {{ name = "*.pod", port = {port} }}\naction = "allow"\n'
        (node.machine.folder / "policy.toml").write_text(policy)
        return node.machine.sh("appswitch policy apply --cut policy.toml")

    try:
        assert "0 TCP connections cut" in (output := cut(7))
        assert SERVICE not in output
        assert "0 TCP connections cut" not in cut(81)
        node.machine.until("! appswitch ps --connections | grep ':7 '")
    finally:
        node.machine.sh("appswitch policy rollback 0")


@pytest.mark.extended
def test_a_new_agent_replaces_the_previous_agents_report(node: Node) -> None:
    many = {f"10.96.{1 + number // 250}.{number % 250} 80": ("other", ["10.99.0.3 8080"]) for number in range(5000)}
    node.report("a", **many)
    assert [line.split()[0] for line in node.ask(1, "10.96.20.249")] == ["a"]
    node.stop_agent()
    node.report("b")
    assert node.ask(1, "10.96.20.249") == BY_KUBE_PROXY
    assert node.ask(2) == answers("b")


@pytest.mark.parametrize(
    "report",
    [
        {"services": []},
        {"services": {"10.96.0.1 80": ["web", ["127.0.0.1 80"]]}},
        {"pods": {"default/a": [["group=1"], False, "a"]}},
        {"pods": {"default/a": "text"}},
        {"pods": {"default/a": [[], False, "a"]}, "detours": {"default/a": "chosen"}},
        {"lease": 3600},
    ],
)
def test_a_malformed_report_is_refused(node: Node, report: dict[str, Any]) -> None:
    with pytest.raises(client.Refused, match=r"report is invalid|request is malformed"):
        client.request(RunDir(str(node.machine.run_dir)), ControlRequest(op="kubernetes", **report))


@pytest.mark.security
def test_only_root_may_report(node: Node) -> None:
    with pytest.raises(client.Refused, match="only root"):
        client.request(RunDir(str(node.machine.run_dir)), ControlRequest(op="kubernetes", on_behalf_of=1000))


@pytest.mark.extended
def test_without_the_agent_the_lease_expires_even_across_an_upgrade_and_tags_stay(node: Node) -> None:
    node.report("a")
    node.stop_agent()
    node.machine.sh("appswitch up --upgrade")
    wait_until(lambda: node.ask(1) == BY_KUBE_PROXY, node.machine.logs)
    node.ask(1, ADDRESS["a"], 8080)
    assert node.transports(1) == {("a.default.pod", "routed")}
    assert "k8s.label.app=secret" in node.machine.wait_service("secret.default.pod")[0]["tags"]
    node.report("a")
    assert node.ask(2) == answers("a")
    assert node.transports(2) == {("a.default.pod", "direct")}
