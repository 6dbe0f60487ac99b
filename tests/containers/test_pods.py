"""Pods of containerd with the RuntimeClass's handler."""

import json

import pytest

from containers import images
from containers.images import BOX
from containers.kubelet import Kubelet, Refused
from containers.machine import Machine
from support.program import wait_until

_SETTINGS = """
version = 2
root = "/run/containerd-data"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc = {{ address = "{folder}/cri.sock" }}
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{folder}" }}
"""
_BRIDGE = {"type": "bridge", "isGateway": True, "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"}}


@pytest.fixture(scope="module")
def kubelet(machine: Machine) -> Kubelet:
    folder = machine.folder
    (folder / "config.toml").write_text(_SETTINGS.format(folder=folder, image=BOX))
    (folder / "pods.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [_BRIDGE]}))
    machine.install("containerd", "--config config.toml")
    machine.sh("containerd -l warn -c config.toml &>containerd.log &")
    machine.until("test -S cri.sock")
    machine.sh(f"ctr -a cri.sock -n k8s.io images import {images.write(folder)}")
    made = Kubelet(machine)
    wait_until(made.has_image, machine.logs)
    return made


def test_a_pod_is_reached_by_its_annotations_and_at_its_address(machine: Machine, kubelet: Kubelet) -> None:
    web = kubelet.pod("web-1", {"appswitch.name": "web", "appswitch.tag.group": "1", "appswitch.ports": "80"})
    kubelet.start(web, "main", "httpd -f -h /www")
    assert machine.wait_service("web")[0]["tags"] == ["group=1"]
    client = kubelet.start(kubelet.pod("client", {"appswitch.tag.group": "1"}), "main")
    assert kubelet.exec(client, "wget -qO- http://web/") == "hello"
    plain = kubelet.start(kubelet.pod("plain", {}, handler=""), "main")
    assert kubelet.exec(plain, f"wget -qO- http://{web.address}/") == "hello"


def test_containers_of_a_pod_share_address_and_loopback_with_no_other(machine: Machine, kubelet: Kubelet) -> None:
    pod, other = kubelet.pod("one", {}), kubelet.pod("two", {})
    kubelet.start(pod, "app", "httpd -f -p 127.0.0.1:80 -h /www")
    vip = machine.wait_service("app")[0]["vip"]
    sidecar = kubelet.start(pod, "sidecar")
    assert kubelet.exec(sidecar, "hostname -i") == vip
    assert kubelet.exec(sidecar, "wget -qO- http://127.0.0.1/") == "hello"
    with pytest.raises(Refused, match="is in use by pod default/one"):
        kubelet.start(other, "app")
    assert "refused" in kubelet.exec(kubelet.start(other, "stranger"), "wget -qO- http://127.0.0.1/")
