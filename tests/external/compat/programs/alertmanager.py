"""Alertmanager, whose nodes gossip over TCP and UDP, and announce the address that their listener reports."""

import json
from typing import Any

from support.program import Program as Running

from ..program import Program
from ..scene import Scene

ALERTMANAGER = Program("Alertmanager", "deb:prometheus-alertmanager")

CONF = "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n"
#: Maps each node's hostname to its place.
NODES = {"alerts-1": "servers", "alerts-2": "clients", "alerts-3": "servers"}


def _start(scene: Scene, node: str) -> Running:
    """Start a node. Under AppSwitch all have one name, and only their hostnames differ."""
    address = "$(hostname -i)" if scene.virtual else f"$(getent hosts {node} | cut -d ' ' -f 1)"
    script = (
        f"exec prometheus-alertmanager --config.file {scene.work}/alerts.yml --storage.path {node} "
        f"--cluster.listen-address {address}:9094 --cluster.peer alerts-1:9094"
    )
    name = "alerts" if scene.virtual else node
    server = scene.server(name, ["sh", "-c", script], 9094, options=[f"--hostname={node}"], trace=True, at=NODES[node])
    server.wait_output("Listening on")
    return server


def _get(scene: Scene, node: str, path: str) -> Any:
    return json.loads(scene.client(["curl", "-fsS", f"http://{node}:9093/api/v2/{path}"], trace=False))


def _is_one_cluster(scene: Scene) -> bool:
    """Return whether every node lists all nodes, each at an address of its own."""
    views = [_get(scene, node, "status")["cluster"] for node in NODES]
    names = {view["name"] for view in views}
    members = [{peer["name"]: peer["address"] for peer in view["peers"]} for view in views]
    return all(each.keys() == names and len(set(each.values())) == len(NODES) for each in members)


@ALERTMANAGER.case("three nodes with `--hostname` form one cluster and share a silence", "deb:curl")
def cluster(scene: Scene) -> None:
    scene.write("alerts.yml", CONF)
    servers = [_start(scene, node) for node in NODES]
    if scene.virtual:
        scene.place.clients.wait_service("alerts", 9093, count=len(NODES))
    scene.until(lambda: _is_one_cluster(scene), "one cluster of three nodes")
    add = ["amtool", "--alertmanager.url=http://alerts-3:9093", "silence", "add", "--comment=test", "alertname=Disk"]
    silence = scene.client(add, trace=False).strip()
    scene.until(lambda: all(silence in str(_get(scene, node, "silences")) for node in NODES), "the shared silence")
    for server in servers:
        scene.stop(server)
