"""Pods of containerd with the RuntimeClass's handler."""

import json

import pytest

from external.containers import images
from external.containers.images import BOX
from external.containers.kubelet import Kubelet, Refused
from external.containers.machine import Machine
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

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
    assert machine.wait_service("web")[0]["tags"] == ["group=1", "k8s.namespace=default"]
    client = kubelet.start(kubelet.pod("client", {"appswitch.tag.group": "1"}), "main")
    assert kubelet.exec(client, "wget -qO- http://web/") == "hello"
    plain = kubelet.start(kubelet.pod("plain", {}, handler=""), "main")
    assert kubelet.exec(plain, f"wget -qO- http://{web.address}/") == "hello"


@pytest.mark.parametrize("names", ["scoped", "flat"])
def test_containers_of_a_pod_share_address_and_loopback_with_no_other(
    machine: Machine, kubelet: Kubelet, names: str
) -> None:
    machine.install("containerd", f"--config config.toml --names {names}")
    try:
        annotations = {"appswitch.name": f"replica-{names}"}
        pod, other = kubelet.pod(f"one-{names}", annotations), kubelet.pod(f"two-{names}", annotations)
        kubelet.start(pod, "app", "httpd -f -p 127.0.0.1:80 -h /www")
        sidecar, stranger = kubelet.start(pod, "sidecar"), kubelet.start(other, "sidecar")
    finally:
        machine.install("containerd", "--config config.toml --names scoped")
    machine.wait_service(f"replica-{names}")
    assert kubelet.exec(sidecar, "wget -qO- http://127.0.0.1/") == "hello"
    assert "refused" in kubelet.exec(stranger, "wget -qO- http://127.0.0.1/")


@pytest.mark.extended
def test_pods_may_have_containers_of_one_name_only_with_scoped_names(machine: Machine, kubelet: Kubelet) -> None:
    for name in ("a", "b"):
        kubelet.start(kubelet.pod(name, {}), "main", "httpd -f -h /www")
        machine.wait_service(f"{name}.default.pod")
    machine.install("containerd", "--config config.toml --names flat")
    try:
        kubelet.start(kubelet.pod("c", {}), "app")
        with pytest.raises(Refused, match="is in use by pod default/c"):
            kubelet.start(kubelet.pod("d", {}), "app")
    finally:
        machine.install("containerd", "--config config.toml --names scoped")


def test_a_pod_has_the_sysctls_of_its_sandbox_and_can_be_forwarded_to(machine: Machine, kubelet: Kubelet) -> None:
    before = set(machine.sh("ip netns list | cut -d' ' -f1").split())
    pod = kubelet.pod("tuned", {})
    [sandbox] = set(machine.sh("ip netns list | cut -d' ' -f1").split()) - before
    there = f"nsenter --net=/run/netns/{sandbox}"
    machine.sh(f"{there} sysctl -qw net.ipv4.tcp_keepalive_time=77")
    main = kubelet.start(pod, "main", "httpd -f -p 127.0.0.1:80 -h /www")
    assert kubelet.exec(main, "cat /proc/sys/net/ipv4/tcp_keepalive_time") == "77"
    assert machine.until(f"{there} curl -sS http://127.0.0.1/") == "hello"
    machine.sh(f"{there} iptables-nft -A OUTPUT -p udp -j REJECT")  # as a service mesh's CNI plugin would
    assert "as0" not in kubelet.exec(kubelet.start(pod, "meshed"), "cat /proc/net/if_inet6 /proc/net/dev")
    assert [row["name"] for row in machine.ask("ps")].count("tuned.default.pod") == 1


@pytest.mark.security
def test_probes_pass_a_drain_and_one_rule_admits_only_them(machine: Machine, kubelet: Kubelet) -> None:
    pod = kubelet.pod("live", {})
    kubelet.start(pod, "main", "httpd -f -h /www")
    probe = f"busybox wget -qO- http://{pod.address}/"
    machine.until(probe)
    assert machine.sh(f"appswitch drain live.default.pod >/dev/null; {probe}") == "hello"
    apply = "appswitch policy apply - >/dev/null 2>&1 <<<"
    try:
        machine.refusal(f"""{apply}'default = "deny"'; {probe}""")
        rule = 'rule = [{ from = { outside = true, ip = "127.0.0.1" }, action = "allow" }]'
        assert machine.sh(f"""{apply}'default = "deny"\n{rule}'; {probe}""") == "hello"
        assert "hello" not in machine.refusal(f"setpriv --reuid 1000 {probe}")
    finally:
        machine.sh(f"""{apply}'default = "group"'""")


@pytest.mark.security
def test_only_root_on_its_node_reaches_a_closed_port_of_a_pod(machine: Machine, kubelet: Kubelet) -> None:
    pod = kubelet.pod("probed", {"appswitch.tag.group": "1"})
    kubelet.start(pod, "main", "httpd -f -h /www")
    get = f"wget -qO- http://{pod.address}/"
    assert machine.until(f"busybox {get}") == "hello"
    assert "hello" not in machine.refusal(f"setpriv --reuid 1000 busybox {get}")
    assert "hello" not in kubelet.exec(kubelet.start(kubelet.pod("native", {}, handler=""), "main"), get)
    assert "appswitch.ports" in machine.sh("appswitch denials")


@pytest.mark.extended
def test_a_pods_network_outlives_its_first_container(machine: Machine, kubelet: Kubelet) -> None:
    port = 51820  # in the ephemeral range, so it is a service only because it was bound explicitly
    pod, stoppable = kubelet.pod("pair", {"appswitch.name": "pair"}), "sh -c 'trap exit TERM; {} & wait'"
    first = kubelet.start(pod, "first", stoppable.format("sleep inf"))
    second = kubelet.start(pod, "second", stoppable.format(f"probe serve {port}"))
    client = kubelet.start(kubelet.pod("asks", {"appswitch.name": "asks"}), "main")
    machine.wait_service("pair", 2)
    assert kubelet.exec(first, f"probe serve {port}") == "EADDRINUSE"
    oldest = min(row["id"] for row in machine.ask("ps") if row["name"] == "pair")
    assert len(json.loads(machine.sh(f"appswitch tag {oldest} tier=1 -o json"))) > 1
    for step in (f"stop --program {oldest}", "up --upgrade"):
        machine.sh(f"appswitch {step}")
        wait_until(lambda: all(row["program"] != oldest for row in machine.ask("services")), machine.logs)
        machine.wait_service("pair", 2)
        assert kubelet.exec(client, f"probe ask udp pair {port}")[0].isdigit()
        assert kubelet.exec(second, "probe look_up asks")[0].isdigit()
