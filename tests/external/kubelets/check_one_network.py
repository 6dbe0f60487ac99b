"""The containers of a pod, its hooks and its probes share their sockets, ports and processes, as under runc."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from external.containers.images import BOX
from external.kubelets.lab import Lab
from external.kubelets.workloads import Namespace, Object, container

_RETRY = "for _ in $(seq 60); do {} && break; sleep 0.5; done"


def _exec(script: str) -> Object:
    return {"exec": {"command": ["sh", "-c", script]}}


def _udp_answer(space: Namespace, pod: str) -> str:
    return space.sh(pod, _RETRY.format("probe ask udp 127.0.0.1 81 | grep 127"))


def post_start_hook_logs(space: Namespace) -> Any:
    space.pod("app", container(lifecycle={"postStart": _exec("echo started >/proc/1/fd/1")}))
    space.ready()
    return space.until("logs app | grep started")


def exec_probe_by_netstat(space: Namespace) -> Any:
    probe = _exec("netstat -ltn | grep -q ':80 '") | {"periodSeconds": 1, "timeoutSeconds": 10}
    space.pod("web", container("serve web", readinessProbe=probe))
    space.ready()
    return space.sh("web", "get localhost")


def pre_stop_hook_awaits_connections(space: Namespace) -> Any:
    drain = "count() { netstat -tn | grep -c ':80 .*ESTABLISHED'; }; echo open $(count) >/proc/1/fd/1; "
    drain += "while count; do sleep 0.2; done; echo drained >/proc/1/fd/1; "
    drain += "until [ -e /tmp/end ]; do sleep 0.2; done"
    space.pod(
        "web",
        container("probe serve 80 & wait", lifecycle={"preStop": _exec(drain)}),
        terminationGracePeriodSeconds=600,
    )
    space.ready()
    hold = f"until probe ask tcp {space.address('web')} 80 | grep -q 10; do sleep 0.2; done"
    space.pod("client", container(f"{hold}; probe hold {space.address('web')} 80 & wait"))
    space.until("exec client -- netstat -ltn | grep ':80 '")  # it listens once it has connected
    space.kubectl("delete pod web --wait=false")
    seen = space.until("logs web | grep open")
    space.kubectl("delete pod client --grace-period 1")
    drained = space.until("logs web | grep drained")
    space.lab.control.attempt(f"kubectl -n {space.name} exec -q web -- touch /tmp/end")
    return seen, drained


def shared_process_namespace(space: Namespace) -> Any:
    space.pod("app", container(), container("serve web", "web"), shareProcessNamespace=True)
    space.ready()
    return space.sh("app", "reach localhost >/dev/null; cat /proc/*/root/tmp/index.html 2>&- | sort -u")


def containers_conflict_on_a_port(space: Namespace) -> Any:
    second = "reach localhost >/dev/null; httpd -p 80 2>&1; idle"
    space.pod("app", container("serve web"), container(second, "second"))
    space.ready()
    return space.until("logs app -c second | grep bind")


def udp_to_a_sidecar_at_ipv6_loopback(space: Namespace) -> Any:
    serve = "import socket; s = socket.socket(10, 2); s.bind(('::1', 81)); s.sendto(*s.recvfrom(9))"
    ask = "import socket; s = socket.socket(10, 2); s.settimeout(1); s.sendto(b'hi', ('::1', 81)); print(s.recv(9))"
    space.pod("app", container(), container(f'while :; do python3 -c "{serve}"; done', "sidecar"))
    space.ready()
    return space.sh("app", _RETRY.format(f'python3 -c "{ask}" 2>&-'))


def udp_to_a_sidecar_after_debugging_and_a_restart(space: Namespace) -> Any:
    once = "until [ -e /tmp/end ]; do sleep 0.2; done"
    space.pod("app", container(once), container("probe serve 81 & wait", "sidecar"))
    space.ready()
    space.kubectl(f"debug -q app --profile netadmin --image {BOX} -c debug -- true")
    space.wait("pod/app", "jsonpath={.status.ephemeralContainerStatuses[0].state.terminated.reason}")
    space.lab.control.attempt(f"kubectl -n {space.name} exec -q app -- touch /tmp/end")
    space.wait("pod/app", "jsonpath={.status.containerStatuses[0].restartCount}=1")
    space.until("exec -q app -- true")
    return _udp_answer(space, "app")


SHAPES: dict[Callable[[Namespace], Any], Any] = {
    post_start_hook_logs: "started",
    exec_probe_by_netstat: "web",
    pre_stop_hook_awaits_connections: ("open 1", "drained"),
    shared_process_namespace: "web",
    containers_conflict_on_a_port: "httpd: bind: Address already in use",
    udp_to_a_sidecar_at_ipv6_loopback: "b'hi'",
    udp_to_a_sidecar_after_debugging_and_a_restart: "127.0.0.1",
}


@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: shape.__name__)
def test_equals_runc(lab: Lab, shape: Callable[[Namespace], Any]) -> None:
    def run(runtime: str) -> Any:
        with Namespace(lab, runtime) as space:
            return shape(space)

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(run, ("runc", "appswitch"))) == [SHAPES[shape]] * 2
