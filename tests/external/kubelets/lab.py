"""A real Kubernetes in namespaces: a control plane, and nodes with containerd, a kubelet and kube-proxy.

The machine `control` has the bridge that joins the nodes. Pods have IPv4 and IPv6. AppSwitch gets there by its
manifest alone.
"""

import json
import os
import secrets
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from external.containers import images
from external.containers.images import BOX
from external.kubelets.node import BUILD, TIMEOUT, Node

CONTROL, SERVICE_RANGE, SERVICE_RANGE_6 = "10.50.0.1", "10.96.0.0/16", "fd00:96::/112"
MANIFEST, IMAGE = BUILD / "image/appswitch.yaml", BUILD / "image/appswitch-image.tar"
API_SERVER = (
    f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address {CONTROL} --advertise-address {CONTROL} "
    f"--service-cluster-ip-range {SERVICE_RANGE},{SERVICE_RANGE_6} "
    "--tls-cert-file ../cert.pem --tls-private-key-file ../key.pem "
    "--service-account-key-file ../cert.pem --service-account-signing-key-file ../key.pem --service-account-issuer lab "
    "--token-auth-file ../tokens.csv --authorization-mode RBAC --allow-privileged "
    "--kubelet-preferred-address-types InternalIP"
)
KUBE_PROXY = (
    "kube-proxy --kubeconfig ../kubeconfig --cluster-cidr 10.244.0.0/16,fd00:244::/32 --oom-score-adj 0 "
    "--conntrack-max-per-core 0"
)
_MANAGER_OPTIONS = "--kubeconfig ../kubeconfig --leader-elect=false --secure-port 0 --kube-api-qps 200"
_CONTROLLERS = (
    "deployment,replicaset,statefulset,daemonset,endpointslice,garbagecollector,namespace,serviceaccount,"
    "nodelifecycle,root-ca-cert-publisher,resourcequota"
)
_CONTAINERD = f"""version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{BOX}"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }}
"""
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [CONTROL],
    "clusterDomain": "cluster.local",
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "failSwapOn": False,
    "localStorageCapacityIsolation": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"memory.available": "10Mi"},
    "volumePluginDir": "/run/kubelet-plugins",
}


class Lab:
    def __init__(self, count: int = 2) -> None:
        assert os.geteuid() == 0, "kubelets need root: run this with sudo"
        assert IMAGE.exists(), "the image is not built: run `make check WHAT=kubernetes`"
        self.folder = Path(tempfile.mkdtemp(prefix="as-k8s-", dir="/tmp"))
        self.folder.chmod(0o755)
        self.control = Node(self.folder / "control")
        self.nodes = [Node(self.folder / f"n{number}") for number in range(1, count + 1)]
        self._cleanup = ExitStack()

    def __enter__(self) -> Lab:
        with self._cleanup:
            self._cleanup.callback(shutil.rmtree, self.folder)
            for machine in (self.control, *self.nodes):
                self._cleanup.callback(machine.close)
                machine.boot()
            self._start()
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def kubectl(self, arguments: str, text: str = "") -> str:
        return self.control.sh(f"kubectl {arguments}", text)

    def apply(self, *objects: dict[str, Any]) -> None:
        self.kubectl("apply --validate=false -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def install(self, manifest: str = "") -> None:
        """As a user does it. Returns when the agents have synced and the switches are one cluster."""
        unencrypted = MANIFEST.read_text().replace('UNENCRYPTED, value: "false"', 'UNENCRYPTED, value: "true"')
        self.kubectl("apply -f -", manifest or unencrypted)
        self.await_agents()
        for node in self.nodes:
            node.until(f"test $(appswitch members | grep -cw alive) = {len(self.nodes)}")

    def await_agents(self) -> None:
        status = f"kubectl -n appswitch rollout status daemonset/appswitch --timeout {TIMEOUT}s"
        self.control.sh(f"{status} || {{ kubectl -n appswitch describe pods; exit 1; }}")

    def _start(self) -> None:
        control = self.control
        control.sh(f"ip link add br0 up type bridge; ip address add {CONTROL}/24 dev br0")
        self._write_credentials()
        control.start("etcd --data-dir /run/etcd --log-level warn")
        control.start(API_SERVER)
        box = images.write(self.folder)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: self._prepare(node, box), self.nodes))
        control.until("kubectl get --raw /readyz")
        control.start(f"kube-scheduler {_MANAGER_OPTIONS}")
        control.start(
            f"kube-controller-manager {_MANAGER_OPTIONS} --controllers {_CONTROLLERS} --root-ca-file ../cert.pem "
            "--service-account-private-key-file ../key.pem --flex-volume-plugin-dir /run/plugins"
        )
        zone = f"kubernetes cluster.local in-addr.arpa {{\nkubeconfig {self.folder}/kubeconfig lab\n}}"
        (control.folder / "Corefile").write_text(f". {{\nbind {CONTROL}\n{zone}\n}}\n")
        control.start("coredns")
        for node in self.nodes:
            options = f"--config kubelet.json --root-dir /run/kubelet --node-ip {address_of(node)},{_address_6(node)}"
            node.start(f"kubelet --kubeconfig ../kubeconfig {options}")
            node.start(KUBE_PROXY)
        runc = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "runc"}}
        self.apply(runc | {"handler": "runc"})
        for node in self.nodes:
            control.until(f"kubectl wait --for condition=Ready node/{node.name}")

    def _write_credentials(self) -> None:
        token = secrets.token_hex(16)
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [
                {"name": "lab", "cluster": {"server": f"https://{CONTROL}:6443", "certificate-authority": "cert.pem"}}
            ],
            "users": [{"name": "lab", "user": {"token": token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
            "current-context": "lab",
        }
        self.control.sh("umask 077; cat >../kubeconfig", json.dumps(config))
        self.control.sh("umask 077; cat >../tokens.csv", f"{token},admin,admin,system:masters\n")
        self.control.sh(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ../key.pem -out ../cert.pem "
            f"-subj /CN=lab -addext subjectAltName=IP:{CONTROL},IP:10.96.0.1,DNS:kubernetes.default.svc"
        )

    def _prepare(self, node: Node, box: Path) -> None:
        link = f"ip link add {node.name} up master br0 type veth peer eth0 netns {node.namespace('net')}"
        subprocess.run(["nsenter", f"--net={self.control.namespace('net')}", *link.split()], check=True)
        node.sh(f"ip address add {address_of(node)}/24 dev eth0; ip link set eth0 up")
        node.sh(f"ip route add {SERVICE_RANGE} dev eth0; sysctl -qw net.ipv4.ip_forward=1")
        for other in {self.control, *self.nodes} - {node}:
            other.until(f"ip route add {_pod_range(node)} via {address_of(node)}")
        node.sh(f"ip address add {_address_6(node)}/64 dev eth0 nodad; ip route add {SERVICE_RANGE_6} dev eth0")
        node.sh("sysctl -qw net.ipv6.conf.all.forwarding=1")
        for other in set(self.nodes) - {node}:
            other.until(f"ip route add {_pod_range_6(node)} via {_address_6(node)}")
        ranges = [[{"subnet": subnet}] for subnet in (_pod_range(node), _pod_range_6(node))]
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True}
        plugins = [
            bridge | {"ipam": {"type": "host-local", "ranges": ranges}},
            {"type": "portmap", "capabilities": {"portMappings": True}},
        ]
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": plugins}
        node.sh("cat >/etc/cni/net.d/pods.conflist", json.dumps(network))
        node.sh("cat >/etc/containerd/config.toml", _CONTAINERD)
        (node.folder / "kubelet.json").write_text(json.dumps(_KUBELET))
        node.start("containerd -l warn")
        node.until(f"ctr -n k8s.io images import {box}")
        node.sh(f"ctr -n k8s.io images import {IMAGE}")


def address_of(node: Node) -> str:
    return f"10.50.0.1{node.name[1:]}"


def _address_6(node: Node) -> str:
    return f"fd00:50::1{node.name[1:]}"


def _pod_range_6(node: Node) -> str:
    return f"fd00:244:{node.name[1:]}::/64"


def _pod_range(node: Node) -> str:
    return f"10.244.{node.name[1:]}.0/24"
