"""Compares requests to a Kubernetes Service through kube-proxy and through AppSwitch, with real kubelets.

It uses the tests' cluster, which runs in its own namespaces.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial

from external.kubelets.lab import Lab as Cluster
from external.kubelets.workloads import Namespace, container

from ..harness import page, traps
from ..harness.lab import Lab
from ..harness.procs import Unavailable
from ..host import web
from ..report import kubernetes as report

_NGINX = """
user www; pid /tmp/pid; events {}
http { access_log off; keepalive_requests 1000000; server { listen 8080; root /www; } }
"""
_SERVER = f"echo '{_NGINX}' >/tmp/conf; mkdir -p /var/lib/nginx; nginx -e stderr -c /tmp/conf; idle"
_NODES = {"near": "n1", "far": "n2"}
#: The Service of each cell, and wrk's options for it.
_CELLS = {report.KEPT: ("near", ""), report.NEW: ("near", "-H 'Connection: close'"), report.REMOTE: ("far", "")}


def _deploy(cluster: Cluster, runtime: str) -> Namespace:
    namespace = Namespace(cluster, runtime)
    for name, node in _NODES.items():
        namespace.pod(name, container(_SERVER), nodeName=node)
        namespace.service(name, 8080)
    namespace.pod("client")
    namespace.ready()
    for name in _NODES:
        if namespace.answers("client", name, 1) != {"hello"}:
            raise Unavailable(f"the Service {name} does not answer under {runtime}")
    return namespace


def _counters(cluster: Cluster) -> traps.Counters:
    """Return the sums of the counters of all nodes' switches."""
    total: Counter[str] = Counter()
    for node in cluster.nodes:
        total.update(json.loads(node.until("appswitch status --all -o json"))["counters"])
    return total


def _requests(lab: Lab, namespace: Namespace, cell: str) -> float:
    """Return thousands of requests per second. Under AppSwitch, also record the counts for each request."""
    service, options = _CELLS[cell]
    before = _counters(namespace.lab) if namespace.runtime == "appswitch" else None
    output = namespace.sh("client", f"wrk -t1 -c16 -d{3 * lab.settings.requests_s:.0f} {options} http://{service}:80/")
    load = web.parse_load(output)
    if before is not None:
        traps.record(lab.results, report.REQUESTS, cell, before, _counters(namespace.lab), load.requests)
        if namespace.flows("client")[-1]["transport"] == "egress":
            raise Unavailable("the connections went over the pod network: the node agent is not synced")
    return load.rate / 1e3


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("kubelets need root: run this with sudo")
    try:
        with Cluster() as cluster:
            cluster.install()
            namespaces = {report.KUBE_PROXY: _deploy(cluster, "runc"), report.APPSWITCH: _deploy(cluster, "appswitch")}
            variants = {name: partial(_requests, lab, namespace) for name, namespace in namespaces.items()}
            lab.alternate(report.REQUESTS, report.CELLS, dict(variants), partial(lab.results.put, report.REQUESTS))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the cluster failed: {error}") from None


PAGE = page.Page(report.NAME, [report.REQUESTS], measure, report.files, details=report.counts)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
