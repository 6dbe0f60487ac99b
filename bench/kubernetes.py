"""A Service through kube-proxy and through AppSwitch, in one cluster with real kubelets.

The cluster is that of the tests, in namespaces of its own: tests/ must be on the path.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from functools import partial

from external.kubelets.lab import Lab as Cluster
from external.kubelets.workloads import Namespace, container

from . import page
from .lab import Lab
from .procs import Unavailable, brief
from .report import kubernetes as report

_NGINX = """
user www; pid /tmp/pid; events {}
http { access_log off; keepalive_requests 1000000; server { listen 8080; root /www; } }
"""
_SERVER = f"echo '{_NGINX}' >/tmp/conf; mkdir -p /var/lib/nginx; nginx -e stderr -c /tmp/conf; idle"
_NODES = {"near": "n1", "far": "n2"}
#: The Service of each cell, and wrk's options for it.
_CELLS = {report.KEPT: ("near", ""), report.NEW: ("near", "-H 'Connection: close'"), report.REMOTE: ("far", "")}


def _deploy(cluster: Cluster, runtime: str) -> Namespace:
    space = Namespace(cluster, runtime)
    for name, node in _NODES.items():
        space.pod(name, container(_SERVER), nodeName=node)
        space.service(name, 8080)
    space.pod("client")
    space.ready()
    for name in _NODES:
        if space.answers("client", name, 1) != {"hello"}:
            raise Unavailable(f"the Service {name} does not answer under {runtime}")
    return space


def _requests(lab: Lab, space: Namespace, cell: str) -> float:
    """Thousands a second."""
    service, options = _CELLS[cell]
    output = space.sh("client", f"wrk -t1 -c16 -d{3 * lab.settings.requests_s:.0f} {options} http://{service}:80/")
    found = re.search(r"[1-9]\d* requests in.*\nRequests/sec: +([\d.]+)", output)
    if found is None:
        raise Unavailable(f"errors, or no figure: {brief(output)}")
    if space.runtime == "appswitch" and space.flows("client")[-1]["transport"] == "egress":
        raise Unavailable("the connections went over the pod network: the node agent is not synced")
    return float(found[1]) / 1e3


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("kubelets need root: run this with sudo")
    try:
        with Cluster() as cluster:
            cluster.install()
            spaces = {report.KUBE_PROXY: _deploy(cluster, "runc"), report.APPSWITCH: _deploy(cluster, "appswitch")}
            variants = {name: partial(_requests, lab, space) for name, space in spaces.items()}
            lab.alternate(report.REQUESTS, report.CELLS, dict(variants), partial(lab.results.put, report.REQUESTS))
    except (AssertionError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the cluster failed: {error}") from None


if __name__ == "__main__":
    sys.exit(page.main(page.Page(report.NAME, [report.REQUESTS], measure, report.files)))
