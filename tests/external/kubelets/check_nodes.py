"""The life of a secure cluster's nodes, from a refused installation to the removal. The checks build on each other."""

import base64
import json
from collections.abc import Iterator

import pytest

from appswitch.cluster import token
from external.kubelets.lab import MANIFEST, Lab, address_of
from external.kubelets.node import TIMEOUT, Node
from external.kubelets.workloads import Namespace, container
from support.program import wait_until

UNINSTALL = MANIFEST.with_name("appswitch-uninstall.yaml")
SECURE = MANIFEST.read_text()
#: Prints all that an installation changes.
TRACES = "cat /etc/containerd/config.toml; ls /opt /run /var/lib /usr/local/libexec 2>&1 | grep appswitch || true"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as made:
        yield made


@pytest.fixture(scope="module")
def untouched(lab: Lab) -> list[str]:
    return [node.sh(TRACES) for node in lab.nodes]


@pytest.fixture(scope="module")
def shop(lab: Lab, untouched: list[str]) -> Namespace:
    lab.install(SECURE)
    space = Namespace(lab)
    space.pod("web", container("serve web"), nodeName="n2")
    space.pod("client")
    space.service("web")
    space.ready()
    return space


def await_output(lab: Lab, namespace: str, node: Node, path: str, text: str) -> None:
    """Wait until a field of the DaemonSet's pod on this node has the text."""
    pods = f"kubectl -n {namespace} get pods --field-selector spec.nodeName={node.name}"
    lab.control.until(f"{pods} -o 'jsonpath={{.items[0].status{path}}}' | grep -F '{text}'")


def processes(node: Node) -> dict[int, str]:
    return {each["pid"]: each["role"] for each in json.loads(node.until("appswitch status -o json"))["processes"]}


def issuer(lab: Lab) -> str:
    text = base64.b64decode(lab.kubectl("-n appswitch get secret cluster -o jsonpath={.data.token}")).decode()
    return token.decode(text).addresses[0][0]


def test_an_unsupported_node_is_not_changed(lab: Lab, untouched: list[str]) -> None:
    k3s, read_only = lab.nodes
    k3s.sh("mkdir -p /run/k3s/containerd; ln -s /run/containerd/containerd.sock /run/k3s/containerd/")
    read_only.sh("mount -o bind,ro /usr/local /usr/local")
    try:
        lab.kubectl("apply -f -", SECURE)
        for node, reason in ((k3s, "it runs k3s"), (read_only, "/usr/local/libexec/appswitch is read-only")):
            await_output(lab, "appswitch", node, ".initContainerStatuses", reason)
        assert [node.sh(TRACES) for node in lab.nodes] == untouched
    finally:
        k3s.sh("rm -r /run/k3s")
        read_only.sh("umount /usr/local")


def test_the_manifest_creates_a_secure_cluster_with_a_port_range(lab: Lab, shop: Namespace) -> None:
    for node in lab.nodes:
        node.until("appswitch trust | grep 'The cluster is secure'")
        assert json.loads(node.sh("cat /var/lib/appswitch/cluster.json"))["port_range"] == [61000, 64999]

    def is_direct() -> bool:
        return shop.answers("client", "web", 1) == {"web"} and shop.flows("client")[-1]["transport"] == "remote"

    wait_until(is_direct, lambda: str(shop.flows("client")[-3:]), TIMEOUT)


def test_a_killed_switch_is_reported_and_restarted_and_so_are_its_pods(lab: Lab, shop: Namespace) -> None:
    node = lab.nodes[1]
    pids = " ".join(map(str, processes(node)))
    node.sh(f"kill -STOP {pids} || true; kill -KILL {pids} || true")
    lab.control.until("kubectl -n appswitch events | grep 'Readiness probe failed: .*switch is down'")
    shop.until("get pod web -o 'jsonpath={.status.containerStatuses[0].restartCount}' | grep -x 1")
    shop.until("exec client -- timeout 5 wget -qO- web")
    lab.await_agents()


def test_a_hung_supervisor_is_replaced_and_another_node_takes_over_the_token(lab: Lab, shop: Namespace) -> None:
    admin, other = sorted(lab.nodes, key=lambda node: address_of(node) != issuer(lab))
    [supervisor] = [pid for pid, role in processes(admin).items() if role == "supervisor"]
    lab.control.sh(f"ip link set {admin.name} down")
    try:
        admin.sh(f"kill -STOP {supervisor}")
        wait_until(lambda: issuer(lab) == address_of(other), other.logs, TIMEOUT)
        admin.until(f"! kill -0 {supervisor}")
    finally:
        lab.control.sh(f"ip link set {admin.name} up")
    other.until("test $(appswitch members | grep -cw alive) = 2")
    shop.until("exec client -- timeout 5 wget -qO- web")


def test_kubectl_alone_uninstalls_it_once_no_pod_needs_it(lab: Lab, shop: Namespace, untouched: list[str]) -> None:
    shop.kubectl("delete pod client --grace-period 1")
    lab.kubectl(f"delete -f {MANIFEST}")
    lab.kubectl(f"apply -f {UNINSTALL}")
    await_output(lab, "appswitch-uninstall", lab.nodes[1], ".initContainerStatuses", "containers still use the runtime")
    shop.kubectl("delete pod web --grace-period 1")
    lab.kubectl(f"-n appswitch-uninstall rollout status daemonset/uninstall --timeout {TIMEOUT}s")
    assert [node.sh(TRACES) for node in lab.nodes] == untouched
    for node in lab.nodes:
        assert "appswitch" not in node.sh("ip link; nft list tables; ps -eo comm")
