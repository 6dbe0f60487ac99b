"""Allow lists of pods, with each kind of Service. The cluster's DNS server has no ClusterIP, like a node-local one."""

import json

from external.kubelets.lab import CONTROL, Lab
from external.kubelets.node import TIMEOUT
from external.kubelets.workloads import Namespace, container
from support.program import wait_until

KINDS = {"db": {}, "headless": {"clusterIP": "None"}, "sticky": {"sessionAffinity": "ClientIP"}}


def serve_under_runc(space: Namespace) -> str:
    """Start the Services of `KINDS` and some others, all with one pod. Returns the domain of their names."""
    space.pod("db", container("probe mirror 7 & serve db"), runtimeClassName="runc")
    for name, spec in KINDS.items():
        space.service(name, selector={"app": "db"}, **spec)
    space.service("datagrams", selector={"app": "db"}, ports=[{"port": 9, "targetPort": 7, "protocol": "UDP"}])
    space.service("unlisted", selector={"app": "db"})
    domain = f"{space.name}.svc.cluster.local"
    space.create("v1", "Service", "external", {"type": "ExternalName", "externalName": f"db.{domain}"})
    return domain


def denied(space: Namespace, pod: str) -> set[str]:
    rows = json.loads(space.lab.nodes[0].sh("appswitch denials -o json"))
    return {row["dns_name"] or row["destination"] for row in rows if row["client"] == f"{pod}.{space.name}.pod"}


def test_each_kind_of_service_can_be_listed(lab: Lab, space: Namespace) -> None:
    domain = serve_under_runc(space)
    space.pod("web", container("serve web"), nodeName="n2")
    space.service("web")
    names = [*KINDS, "external"]
    entries = [*(f"{name}.{domain}:80" for name in names), "datagrams:9", "kubernetes.default.svc:443", "control.test"]
    aliases = [{"ip": CONTROL, "hostnames": ["control.test"]}]
    space.pod("exact", keys={"egress-allow": " ".join(entries)}, hostAliases=aliases)
    space.pod("wildcard", keys={"egress-allow": "*.svc.cluster.local"})
    space.pod("audited", keys={"egress-audit": "true"})
    space.ready()
    for pod in ("exact", "wildcard", "audited"):
        assert space.sh(pod, f"for name in {' '.join(names)}; do reach $name; done").split() == ["db"] * len(names)
        assert space.sh(pod, "timeout 20 probe ask udp datagrams 9").startswith("10.")
        assert space.sh(pod, "nc kubernetes.default.svc 443 -e true && echo open") == "open"
    assert space.sh("exact", "nc control.test 6443 -e true && echo open; get unlisted; get evil.test").split() == [
        "open",
        "FAILED",
        "FAILED",
    ]
    assert denied(space, "exact") == {f"unlisted.{domain}", "evil.test"}
    assert denied(space, "wildcard") == set()
    assert space.sh("exact", "reach web") == space.sh("audited", "reach web") == "web"

    suggested = lab.nodes[0].sh(f"appswitch policy suggest --allow-list audited.{space.name}.pod")
    expected = {f"{name}.{domain}:80" for name in names}
    expected |= {f"datagrams.{domain}:9", "kubernetes.default.svc.cluster.local:443"}
    assert {line for line in suggested.splitlines() if line and not line.startswith("#")} == expected


def test_services_stay_reachable_without_the_api_server(lab: Lab, space: Namespace) -> None:
    domain = serve_under_runc(space)
    space.pod("web", container("serve web"))
    address = space.service("web")
    loop = "while sleep 0.2; do echo $(get db; get web; get unlisted); done"
    space.pod("client", container(loop), keys={"egress-allow": f"db.{domain}"})
    space.ready()
    node = lab.nodes[0]
    log = f"/var/log/pods/{space.name}_client_*/main/0.log"
    node.until(f"tail -1 {log} | grep 'db web FAILED'")
    blocked = f"OUTPUT -d {CONTROL} -p tcp --dport 6443 -j DROP"
    start = int(node.sh(f"cat {log} | wc -l"))
    node.sh(f"iptables -I {blocked}")
    try:
        node.until(f"! appswitch resolve {address}:80 --as client.{space.name}.pod | grep 'at its endpoint'")
        goal = int(node.sh(f"cat {log} | wc -l")) + 10
        wait_until(lambda: int(node.sh(f"cat {log} | wc -l")) >= goal, lambda: "more requests", TIMEOUT)
    finally:
        node.sh(f"iptables -D {blocked}")
    assert node.sh(f"tail -n +{start} {log} | cut -d' ' -f4- | sort -u") == "db web FAILED"
    lab.await_agents()


def test_files_that_a_pod_has_edited_allow_nothing(space: Namespace) -> None:
    space.pod("db", container("serve db"), runtimeClassName="runc")
    space.ready()
    outside = space.address("db")
    space.pod("dns", container(f"probe zone 0.0.0.0 good.test={outside}"), runtimeClassName="runc")
    space.ready()
    edit = container(f"echo nameserver {space.address('dns')} >/etc/resolv.conf", "edit")
    space.pod("listed", keys={"egress-allow": "good.test aliased.test"}, initContainers=[edit])
    space.pod("free", initContainers=[edit])
    space.ready()
    script = f"echo {outside} aliased.test >>/etc/hosts; get aliased.test; get good.test"
    assert space.sh("free", script).split() == ["db", "db"]
    assert space.sh("listed", script).split() == ["FAILED", "FAILED"]
