"""Pods and Services in a namespace of their own."""

import itertools
import json
import shlex
from typing import Any

from external.containers.images import BOX
from external.kubelets.lab import Lab
from external.kubelets.node import TIMEOUT

Object = dict[str, Any]

#: Shell functions of every container. `serve TEXT [[ADDRESS:]PORT]`; `get URL [TIMES]` prints an answer or FAILED each
#: time; `reach URL` retries for a while, as a client of a new Service must.
FUNCTIONS = """
serve() { echo "$1" >/tmp/index.html; httpd -f -h /tmp -p "${2:-80}" & wait $!; }
idle() { sleep inf & wait; }
get() { for _ in $(seq "${2:-1}"); do timeout 20 wget -qO- "http://$1" 2>/dev/null || echo FAILED; done; }
reach() { for _ in $(seq 30); do timeout 2 wget -qO- "http://$1" 2>/dev/null && return; sleep 0.5; done; echo FAILED; }
trap exit TERM
"""
_numbers = itertools.count(1)


def container(script: str = "idle", name: str = "main", **fields: Any) -> Object:
    """It has BusyBox, and the host's programs under /usr."""
    mounts = [{"name": "usr", "mountPath": "/usr", "readOnly": True}]
    command = ["sh", "-c", (FUNCTIONS + script).replace("$", "$$")]
    return {"name": name, "image": BOX, "command": command, "volumeMounts": mounts, **fields}


def http_probe(path: str = "/") -> Object:
    return {"httpGet": {"port": 80, "path": path}, "periodSeconds": 1, "timeoutSeconds": 10}


class Namespace:
    """All of its pods have this RuntimeClass, unless they are given another."""

    def __init__(self, lab: Lab, runtime: str = "appswitch") -> None:
        self.lab, self.runtime, self.name = lab, runtime, f"{runtime}-{next(_numbers)}"
        account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "app", "namespace": self.name}}
        lab.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name}}, account)

    def __enter__(self) -> Namespace:
        return self

    def __exit__(self, *_: object) -> None:
        self.kubectl("delete deployments,statefulsets,networkpolicies,services --all --wait=false")
        self.kubectl("delete pods --all --grace-period 1")

    def kubectl(self, arguments: str) -> str:
        return self.lab.kubectl(f"-n {self.name} {arguments}")

    def until(self, arguments: str) -> str:
        return self.lab.control.until(f"kubectl -n {self.name} {arguments}")

    def create(self, version: str, kind: str, name: str, spec: Object, **metadata: Any) -> None:
        metadata |= {"name": name, "namespace": self.name}
        self.lab.apply({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})

    def template(self, name: str, *containers: Object, keys: Object | None = None, **spec: Any) -> Object:
        """`keys`: annotations after `appswitch.`. The label `app` is the name up to its first dash."""
        metadata = {
            "labels": {"app": name.partition("-")[0]},
            "annotations": {f"appswitch.{key}": value for key, value in (keys or {}).items()},
        }
        defaults = {
            "runtimeClassName": self.runtime,
            "serviceAccountName": "app",
            "nodeName": "n1",
            "terminationGracePeriodSeconds": 10,
            "volumes": [{"name": "usr", "hostPath": {"path": "/usr"}}],
            "containers": containers or [container()],
        }
        return {"metadata": metadata, "spec": defaults | spec}

    def pod(self, name: str, *containers: Object, **options: Any) -> None:
        template = self.template(name, *containers, **options)
        self.create("v1", "Pod", name, template["spec"], **template["metadata"])

    def replicas(self, kind: str, name: str, count: int, template: Object, **spec: Any) -> None:
        spec |= {"replicas": count, "selector": {"matchLabels": template["metadata"]["labels"]}, "template": template}
        self.create("apps/v1", kind, name, spec)

    def service(self, name: str, target: int | str = 80, **spec: Any) -> str:
        """At port 80. Returns its ClusterIP."""
        self.create(
            "v1", "Service", name, {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": target}]} | spec
        )
        return self.field(f"service/{name}", ".spec.clusterIP")

    def field(self, what: str, path: str) -> str:
        return self.kubectl(f"get {what} -o {shlex.quote(f'jsonpath={{{path}}}')}")

    def address(self, pod: str) -> str:
        return self.field(f"pod/{pod}", ".status.podIP")

    def wait(self, what: str, condition: str) -> None:
        code, _ = self.lab.control.attempt(f"kubectl -n {self.name} wait {what} --for '{condition}' --timeout 120s")
        assert code == 0, f"{what} never had {condition}\n{self.kubectl('events')[-1500:]}"

    def ready(self, *pods: str) -> None:
        """Wait for these pods, or for all."""
        self.wait(f"pods {' '.join(pods) or '--all'}", "condition=Ready")

    def rolled_out(self, what: str) -> None:
        self.kubectl(f"rollout status {what} --timeout {TIMEOUT}s")

    def sh(self, pod: str, script: str) -> str:
        """A script's output in the pod's first container, whatever its exit code."""
        return self.kubectl(f"exec -q {pod} -- sh -c {shlex.quote(f'{FUNCTIONS}{script}; true')}")

    def answers(self, pod: str, url: str, times: int = 20) -> set[str]:
        """The different answers to so many requests, after a first one has succeeded."""
        return set(self.sh(pod, f"reach {url} >/dev/null; get {url} {times}").split())

    def flows(self, pod: str) -> list[Object]:
        """Those of this client on the first node, oldest first."""
        return json.loads(self.lab.nodes[0].until(f"appswitch flows --from {pod}.{self.name}.pod -o json"))


class Load:
    """Requests from a pod, each on a new connection, for as long as the `with` block lasts."""

    def __init__(self, space: Namespace, pod: str, url: str) -> None:
        self._space, self._pod, self._url = space, pod, url
        #: The answers, afterwards.
        self.answers: list[str] = []

    def __enter__(self) -> Load:
        """The pod's own process must run LOAD."""
        assert self._space.sh(self._pod, f"reach {self._url}") != "FAILED"
        self._space.sh(self._pod, f": >/tmp/answers; echo {self._url} >/tmp/next; mv /tmp/next /tmp/url")
        self.await_more()
        return self

    def await_more(self) -> None:
        lines = "$(wc -l </tmp/answers)"
        self._space.sh(self._pod, f"goal=$(({lines} + 10)); while [ {lines} -lt $goal ]; do sleep 0.1; done")

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.await_more()
            self.answers = self._space.sh(self._pod, "rm /tmp/url; cat /tmp/answers").split()


LOAD = "while sleep 0.05; do { read -r url </tmp/url; } 2>/dev/null && get $url >>/tmp/answers; done"
