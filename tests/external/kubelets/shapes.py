"""Common shapes of workloads. Each returns what it observes, and is declared with what it observes under runc."""

from collections.abc import Callable
from typing import Any

from external.containers.images import BOX
from external.kubelets.lab import address_of
from external.kubelets.workloads import FUNCTIONS, LOAD, Load, Namespace, Object, container, http_probe

Shape = Callable[[Namespace], Any]
SHAPES: dict[str, tuple[Shape, Any]] = {}
GROUP = {"tag.group": "1"}
FAILED = "FAILED"


def shape(expected: Any) -> Callable[[Shape], Shape]:
    def register(function: Shape) -> Shape:
        SHAPES[function.__name__] = function, expected
        return function

    return register


def _web(space: Namespace) -> str:
    """A name for both a Service and `appswitch.name`. The latter holds across namespaces, so each shape has its own."""
    return f"web{space.name.rpartition('-')[2]}"


def _full(space: Namespace, name: str) -> str:
    return f"{name}.{space.name}.svc.cluster.local"


def _server(space: Namespace, script: str = "serve web", keys: Object | None = None, **fields: Any) -> str:
    """A pod with `appswitch.name`, which is returned."""
    web = _web(space)
    space.pod(web, container(script, **fields), keys={"name": web, **(keys or {})})
    return web


def _client(space: Namespace, keys: Object | None = None) -> None:
    space.pod("client", container(name="client"), keys=keys)
    space.ready()


def _reached(space: Namespace, pod: str, *urls: str) -> list[str]:
    return space.sh(pod, "; ".join(f"reach {url}" for url in urls)).split()


@shape(["web"] * 3)
def documented_pod(space: Namespace) -> Any:
    web = _web(space)
    server = container("serve web", readinessProbe=http_probe())
    space.pod(web, server, keys={"name": web, "ports": "80", **GROUP}, nodeName="n2")
    space.service(web)
    _client(space, GROUP)
    return _reached(space, "client", web, _full(space, web), space.address(web))


@shape("0 0")
def plain_deployment(space: Namespace) -> Any:
    space.replicas("Deployment", "web", 2, space.template("web", container("serve web")))
    space.rolled_out("deployment/web")
    return space.field("pods", "..restartCount")


@shape(["a", "b"])
def two_workloads_one_container_name(space: Namespace) -> Any:
    for name in "ab":
        space.pod(name, container(f"serve {name}"))
        space.ready()
    return _reached(space, "a", space.address("a"), space.address("b"))


@shape(["store"] * 4 + ["10.96.0.1"])
def short_names(space: Namespace) -> Any:
    space.pod("store", container("serve store"), runtimeClassName="runc")
    space.service("store")
    _client(space)
    names = "store", f"store.{space.name}", f"store.{space.name}.svc", _full(space, "store")
    api = space.sh("client", "getent hosts kubernetes.default.svc")
    return _reached(space, "client", *names) + api.split()[:1]


@shape("ok")
def api_from_pod(space: Namespace) -> Any:
    _client(space)
    authority = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    return space.sh("client", f"curl -sSm30 --cacert {authority} https://$KUBERNETES_SERVICE_HOST/livez")


@shape(["web"] * 2)
def target_port(space: Namespace) -> Any:
    space.service(web := _server(space, "serve web 8080"), 8080)
    _client(space)
    return _reached(space, "client", web, _full(space, web))


@shape([{"a"}] * 2)
def not_ready(space: Namespace) -> Any:
    space.service(web := _web(space))
    for name, script in (("a", "touch /tmp/ok; serve a"), ("b", "serve b")):
        space.pod(f"{web}-{name}", container(script, readinessProbe=http_probe("/ok")), keys={"name": web})
    space.pod("client")
    space.ready("client", f"{web}-a")
    space.wait(f"pod/{web}-b", "jsonpath={.status.phase}=Running")
    return [space.answers("client", name) for name in (web, _full(space, web))]


@shape({"own"})
def two_namespaces(space: Namespace) -> Any:
    with Namespace(space.lab, space.runtime) as other:
        space.service(web := _server(space, "serve own"))
        other.pod(web, container("serve other"), keys={"name": web})
        other.ready()
        _client(space)
        return space.answers("client", web)


@shape({"own"})
def container_name_hides_service(space: Namespace) -> Any:
    with Namespace(space.lab, space.runtime) as other:
        other.pod("any", container("serve other", "redis"))
        space.pod("redis", container("serve own"))
        space.service("redis")
        other.ready()
        _client(space)
        return space.answers("client", "redis")


@shape({"a"})
def sidecar_of_replicas(space: Namespace) -> Any:
    for name in "ab":
        space.pod(name, container(), container(f"serve {name} 127.0.0.1:9000", "side"), keys={"name": _web(space)})
    space.ready()
    return space.answers("a", "127.0.0.1:9000")


@shape([FAILED] * 3)
def loopback_of_strangers(space: Namespace) -> Any:
    with Namespace(space.lab, space.runtime) as other:
        servers = container("serve other 127.0.0.1:9000"), container("serve other 9001", "side")
        other.pod("vault", *servers, nodeName="n2")
        space.pod("shop")
        other.ready()
        space.ready()
        assert _reached(other, "vault", "127.0.0.1:9000", "127.0.0.1:9001") == ["other"] * 2
        return space.sh("shop", "get 127.0.0.1:9000; get 127.0.0.1:9001; get $(hostname):9001").split()


@shape("0 0 0 0")
def same_sidecar_name(space: Namespace) -> Any:
    for name, node in (("a", "n1"), ("b", "n2")):
        space.pod(name, container(name=name), container(name="logs"), nodeName=node)
        space.ready()
    return space.field("pods", "..restartCount")


@shape(["web", "side"])
def init_and_sidecar(space: Namespace) -> Any:
    space.service(web := _server(space))
    space.ready()
    sidecar = container("serve side 127.0.0.1:9000", "side", restartPolicy="Always")
    space.pod("app", initContainers=[container(f"reach {web}", "init"), sidecar])
    space.ready()
    return [space.kubectl("logs app -c init"), *_reached(space, "app", "localhost:9000")]


@shape(["0", "web"])
def liveness(space: Namespace) -> Any:
    probe = {"tcpSocket": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 5}
    space.service(web := _server(space, "serve web; idle", livenessProbe=probe))
    _client(space)
    _reached(space, "client", web)
    restarts = space.field(f"pod/{web}", "..restartCount")
    space.sh(web, "kill $(pidof httpd)")
    space.wait(f"pod/{web}", "jsonpath={.status.containerStatuses[0].restartCount}=1")
    space.ready()
    return [restarts, *_reached(space, "client", web)]


@shape([FAILED, "false"])
def exec_probe_of_replicas(space: Namespace) -> Any:
    web = _server(space)
    space.ready()
    _reached(space, web, "127.0.0.1")
    check = f"{FUNCTIONS}get 127.0.0.1 | tee -a /tmp/probes | grep -v FAILED"
    probe = {"exec": {"command": ["sh", "-c", check]}, "periodSeconds": 1, "timeoutSeconds": 30}
    space.pod("replica", container(readinessProbe=probe), keys={"name": web})
    space.until("exec replica -- awk 'END { exit NR < 3 }' /tmp/probes")
    return [
        space.sh("replica", "sort -u /tmp/probes"),
        space.field("pod/replica", ".status.containerStatuses[0].ready"),
    ]


@shape("true")
def probe_with_group(space: Namespace) -> Any:
    web = _server(space, keys=GROUP, readinessProbe=http_probe())
    space.wait(f"pod/{web}", "jsonpath={.status.phase}=Running")
    space.lab.control.attempt(f"kubectl -n {space.name} wait pod/{web} --for condition=Ready --timeout 20s")
    return space.field(f"pod/{web}", ".status.containerStatuses[0].ready")


@shape(["web"] * 3)
def group_at_pod_address(space: Namespace) -> Any:
    space.service(web := _server(space, keys={"ports": "80", **GROUP}))
    space.pod("member", keys=GROUP)
    _client(space, {"tag.group": "2"})
    urls = web, _full(space, web), space.address(web)
    assert _reached(space, "member", *urls) == ["web"] * 3
    return space.sh("client", "; ".join(f"get {url}" for url in urls)).split()


def _forwarded(space: Namespace, listen: str, port: int) -> str:
    web, log = _server(space, f"serve web {listen}"), f"{space.name}.forward"
    space.ready()
    _reached(space, web, f"127.0.0.1:{port}")
    return space.lab.control.sh(
        f"kubectl -n {space.name} port-forward {web} :{port} &>{log} & "
        f"until address=$(grep -som1 '127.0.0.1:[0-9]*' {log}); do kill -0 $!; sleep 0.1; done; "
        "curl -sm30 $address || echo FAILED; kill $! 2>/dev/null || true"
    )


@shape("web")
def port_forward(space: Namespace) -> Any:
    return _forwarded(space, "80", 80)


@shape("web")
def port_forward_loopback(space: Namespace) -> Any:
    return _forwarded(space, "127.0.0.1:6060", 6060)


def _from_outside(space: Namespace, url: str) -> str:
    return space.lab.control.attempt(f"curl -sm5 --retry 20 --retry-delay 1 --retry-all-errors {url}")[1]


@shape("web")
def bind_pod_ip(space: Namespace) -> Any:
    variable = {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
    web = _server(space, "serve web $IP:80", env=[variable])
    space.ready()
    return _from_outside(space, space.address(web))


@shape([{"db-0"}] * 5 + ["db-0.db.NS.svc.cluster.local"])
def stateful_set(space: Namespace) -> Any:
    space.service("db", clusterIP="None")
    template = space.template("db", container("serve $HOSTNAME"), keys={"name": _web(space)})
    space.replicas("StatefulSet", "db", 2, template, serviceName="db", podManagementPolicy="Parallel")
    space.until("get pod db-0 db-1")
    _client(space)
    full = _full(space, "db-0.db")
    asked = [("client", "db-0.db"), ("client", full), ("db-0", full), ("db-0", "$HOSTNAME"), ("db-0", "127.0.0.1")]
    return [*(space.answers(*each, 10) for each in asked), space.sh("db-0", "hostname -f").replace(space.name, "NS")]


@shape(["web", "0" * 16, "0" * 16, "1"])
def restricted(space: Namespace) -> Any:
    context = {
        "runAsNonRoot": True,
        "runAsUser": 1000,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    limits = {"limits": {"memory": "32Mi", "cpu": "200m"}}
    web = _server(space, "serve web 8080", securityContext=context, resources=limits)
    space.ready()
    return space.sh(web, "reach localhost:8080; awk '/CapBnd|CapEff|NoNew/ { print $2 }' /proc/1/status").split()


@shape(["77", "5"])
def pod_sysctls(space: Namespace) -> Any:
    settings = {"tcp_keepalive_time": "77", "ip_unprivileged_port_start": "5"}
    sysctls = [{"name": f"net.ipv4.{name}", "value": value} for name, value in settings.items()]
    space.pod("app", securityContext={"sysctls": sysctls})
    space.ready()
    return space.sh("app", f"cd /proc/sys/net/ipv4; cat {' '.join(settings)}").split()


@shape("web")
def node_port(space: Namespace) -> Any:
    space.service(web := _server(space), type="NodePort")
    space.ready()
    port = space.field(f"service/{web}", ".spec.ports[0].nodePort")
    return _from_outside(space, f"{address_of(space.lab.nodes[1])}:{port}")


@shape([FAILED] * 3)
def init_firewall(space: Namespace) -> Any:
    space.pod("store-a", container("serve store"), runtimeClassName="runc")
    space.pod("store-b", container("serve store"))
    space.service("store")
    rights = {"capabilities": {"add": ["NET_ADMIN"]}}
    firewall = container("iptables-nft -A OUTPUT -p tcp -j REJECT", "init", securityContext=rights)
    space.pod("app", initContainers=[firewall])
    _client(space)
    urls = space.address("store-a"), space.address("store-b"), "store"
    assert _reached(space, "client", *urls) == ["store"] * 3
    return space.sh("app", "; ".join(f"get {url}" for url in urls)).split()


@shape(["web", "web", "1"])
def debug_container(space: Namespace) -> Any:
    web = _server(space)
    space.ready()
    _reached(space, web, "localhost")
    script = "wget -qO- localhost; cat /proc/1/root/tmp/index.html 2>&- || echo FAILED; netstat -ltn | grep -c :80"
    space.kubectl(f"debug -q {web} --profile general --image {BOX} --target main -c debug -- sh -c '{script}'")
    space.wait(f"pod/{web}", "jsonpath={.status.ephemeralContainerStatuses[0].state.terminated.reason}")
    return space.kubectl(f"logs {web} -c debug").split()


def _rolling_update(space: Namespace, keys: Object) -> set[str]:
    """The server listens at once, but can answer only after four seconds."""
    web, script = _web(space), "(sleep 4; echo ok >/tmp/ok) & serve web"
    server = container(script, readinessProbe=http_probe("/ok"), lifecycle={"preStop": {"sleep": {"seconds": 5}}})
    space.replicas("Deployment", web, 3, space.template(web, server, keys={"name": web, **keys}, nodeName=None))
    space.service(web)
    space.pod("client", container(LOAD))
    space.rolled_out(f"deployment/{web}")
    space.ready()
    old = space.kubectl(f"get pods -l app={web} -o name").split()
    with Load(space, "client", f"{web}/ok") as load:
        space.kubectl(f"rollout restart deployment/{web}")
        space.rolled_out(f"deployment/{web}")
        space.wait(" ".join(old), "delete")
    return set(load.answers)


@shape({"ok"})
def rolling_update(space: Namespace) -> Any:
    return _rolling_update(space, {})


@shape({"ok"})
def rolling_update_with_health(space: Namespace) -> Any:
    return _rolling_update(space, {"health": "http:/ok"})
