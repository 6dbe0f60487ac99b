"""The pure parts of the node agent and of the installer."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from appswitch.cluster.token import Token
from appswitch.control import wire
from appswitch.features.kubernetes import install, joining, pods, services, state
from appswitch.features.kubernetes.joining import Step
from appswitch.features.kubernetes.state import GROUPS, PODS, POLICIES, READERS, SERVICES, SLICES, AgentState, Update
from appswitch.linux.isolation import control_groups
from appswitch.model.identity import check_tags
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import MAX_LEASE, ClusterIp, Translate
from appswitch.model.routing.results import ByEngine, Deny, Direct, Refuse
from appswitch.model.telemetry.flow import NO_LISTENER

Object = dict[str, Any]
KEY = "10.96.0.1 80"


def service(labels: Object | None = None, **spec: Any) -> services.KubernetesService:
    spec = {"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80, "targetPort": "http"}]} | spec
    return services.read_service({"metadata": {"name": "web", "namespace": "shop", "labels": labels}, "spec": spec})


def endpoint(number: int, node: str = "n1", **conditions: bool) -> Object:
    return {"addresses": [f"10.0.{number // 250}.{number % 250}"], "nodeName": node, "conditions": conditions}


def slice_of(*endpoints: Object, owner: str = "web", **fields: Any) -> services.EndpointSlice:
    metadata = {"namespace": "shop", "labels": {"kubernetes.io/service-name": owner}}
    defaults = {"addressType": "IPv4", "ports": [{"name": "", "port": 8080}], "endpoints": endpoints}
    return services.read_slice({"metadata": metadata} | defaults | fields)


def pod(labels: Object, **metadata: Any) -> pods.Pod:
    metadata |= {"namespace": "shop", "uid": "u", "labels": labels}
    return pods.read_pod({"metadata": metadata, "spec": {"serviceAccountName": "app"}})


def targets(found: services.KubernetesService, *slices: services.EndpointSlice) -> dict[str, list[str]]:
    return {key: list(entry[1]) for key, entry in services.entries(found, slices, "n1").items()}


def test_ready_endpoints_are_used_once_and_terminating_ones_only_as_a_last_resort() -> None:
    unready, draining = endpoint(2, ready=False, serving=False), endpoint(3, ready=False, terminating=True)
    stopped = endpoint(4, ready=False, serving=False, terminating=True)
    rest = slice_of(unready, draining, stopped)
    assert targets(service(), slice_of(endpoint(1)), slice_of(endpoint(1), endpoint(1)), rest) == {
        KEY: ["10.0.0.1 8080"]
    }
    assert targets(service(), rest) == {KEY: ["10.0.0.3 8080"]}
    assert targets(service(), slice_of(unready)) == targets(service()) == {KEY: []}


def test_ports_match_by_name_and_addresses_by_family() -> None:
    ports = [{"name": "a", "port": 80}, {"name": "b", "port": 81}, {"name": "c", "port": 82, "protocol": "UDP"}]
    old = slice_of(endpoint(1), ports=[{"name": "a", "port": 1}, {"name": "b", "port": 2}])
    new = slice_of(endpoint(2), ports=[{"name": "a", "port": 3}])
    six = slice_of({"addresses": ["fd00::1"]}, addressType="IPv6", ports=[{"name": "a", "port": 4}])
    assert targets(service(clusterIPs=["10.96.0.1", "fd96::1"], ports=ports), old, new, six) == {
        KEY: ["10.0.0.1 1", "10.0.0.2 3"],
        "10.96.0.1 81": ["10.0.0.1 2"],
        "fd96::1 80": ["fd00::1 4"],
        "fd96::1 81": [],
    }


def test_a_local_traffic_policy_is_honoured() -> None:
    local = service(internalTrafficPolicy="Local")
    assert targets(local, slice_of(endpoint(1), endpoint(2, "n2"))) == {KEY: ["10.0.0.1 8080"]}
    assert targets(local, slice_of(endpoint(2, "n2"))) == {}


def test_what_the_switch_cannot_do_is_left_to_kube_proxy() -> None:
    one = slice_of(endpoint(1))
    assert targets(service(sessionAffinity="ClientIP"), one) == {}
    assert targets(service(clusterIPs=["None"]), one) == targets(service(clusterIPs=None), one) == {}
    assert targets(service({"service.kubernetes.io/service-proxy-name": "other"}), one) == {}
    assert targets(service(), slice_of(endpoint(1) | {"hints": {"forZones": [{"name": "a"}]}})) == {}
    assert targets(service(), slice_of({"addresses": ["127.0.0.1"]})) == {}
    assert targets(service(), slice_of(*map(endpoint, range(cluster_ip.MAX_ENDPOINTS + 1)))) == {}


@pytest.mark.security
def test_endpoints_are_tried_in_turn_and_denied_only_if_all_are() -> None:
    allowed = Party("client"), Verdict(True, "")
    closed = ByEngine(*allowed, "web", no_listener=True)
    decisions = {1: Deny("rule", "web"), 2: closed, 3: ByEngine(*allowed, "web"), 4: Direct(*allowed)}

    def order(first: int, *ports: int) -> list[int]:
        found = Translate(ClusterIp("web", tuple((b"", port) for port in ports)), decisions[4])
        return [choice.port for choice in cluster_ip.choices(found, (b"", 80), first, lambda _, port: decisions[port])]

    assert (order(0, 1, 2, 3, 4), order(3, 1, 2, 3, 4)) == ([3, 4, 2], [4, 3, 2])
    assert (order(0, 1, 2), order(0, 1, 1)) == ([2], [1])


def test_a_cluster_ip_without_endpoints_refuses_and_none_is_translated_twice() -> None:
    empty, direct = ClusterIp("web", ()), Direct(Party("client"), Verdict(True, ""))

    def choices(service):
        return list(cluster_ip.choices(Translate(service, direct), (b"ip", 80), 0, lambda *_: Translate(empty, direct)))

    assert choices(empty) == [(b"ip", 80, Refuse(NO_LISTENER, cluster_ip="web"))]
    assert choices(ClusterIp("front", ((b"other", 81),))) == [(b"other", 81, direct)]


def test_any_label_becomes_a_valid_tag() -> None:
    long = "a" * 200 + ".example/"
    found = pod({"app.kubernetes.io/name": "web", "canary": "", f"{long}one": "1", f"{long}two": "2"})
    assert len({key for key, _ in check_tags(found.tags)}) == 5
    assert {"k8s.label.app.kubernetes.io_name=web", "k8s.label.canary=-", "k8s.serviceaccount=app"} < set(found.tags)


def test_generated_labels_are_dropped_first_at_the_limit_and_reported() -> None:
    assert pod({"pod-template-hash": "x"}).omitted == ()
    labels = {"pod-template-hash": "x" * 63} | {f"a-rather-long-key-{number}": "x" * 63 for number in range(8)}
    assert pod(labels).omitted == ("pod-template-hash",)
    crowded = pod(labels, annotations={"appswitch.tag.mine": "y" * 200})
    assert len(crowded.omitted) == 3
    known = AgentState("n1")
    known.apply(Update(PODS, {"shop/web": crowded}))
    [warning] = known.warnings()
    assert all(word in warning for word in ("shop/web", *crowded.omitted))


@pytest.mark.parametrize(
    ("selector", "selected"),
    [
        ({}, True),
        ({"matchLabels": {"app": "web"}}, True),
        ({"matchLabels": {"app": "web", "tier": "1"}}, False),
        *(
            ({"matchExpressions": [{"key": key, "operator": operator, "values": ["web"]}]}, (key == "app") == positive)
            for key in ("app", "tier")
            for operator, positive in (("In", True), ("NotIn", False), ("Exists", True), ("DoesNotExist", False))
        ),
        ({"matchExpressions": [{"key": "app", "operator": "New"}]}, True),
    ],
)
@pytest.mark.security
def test_a_network_policy_selects_pods_of_its_namespace(selector: Object, selected: bool) -> None:
    assert pods.is_selected(pod({"app": "web"}), [pods.NetworkPolicy("shop", selector)]) == selected
    assert not pods.is_selected(pod({"app": "web"}), [pods.NetworkPolicy("other", selector)])


def test_there_is_a_lease_only_while_every_kind_is_confirmed() -> None:
    known = AgentState("n1")
    for kind in (*READERS, GROUPS):
        assert known.lease(100) == 0
        known.apply(Update(kind, {}, True, 100))
    assert known.lease(100) == MAX_LEASE
    for kind in (PODS, SERVICES, SLICES):
        known.apply(Update(kind, {}, False, 109))
    assert (known.lease(99 + state.MAX_AGE), known.lease(101 + state.MAX_AGE)) == (1, 0)


@pytest.mark.parametrize(("ignore", "selected"), [(False, None), (True, False)])
@pytest.mark.security
def test_policies_of_other_kinds_keep_pods_on_the_pod_network(ignore: bool, selected: bool | None) -> None:
    known = AgentState("n1", ignore_other_policies=ignore)
    known.apply(Update(PODS, {"shop/web": pod({})}))
    assert known.report()["pods"]["shop/web"][1] is False
    known.apply(Update(GROUPS, {"cilium.io": ()}, True))
    assert known.report()["pods"]["shop/web"][1] is selected
    assert bool(known.warnings()) != ignore
    [message] = state.messages({}, known.report(), 1)
    assert (len(message.pods["shop/web"]), message.detours) == (3, {} if ignore else {"shop/web": "other-policy"})
    known.apply(Update(POLICIES, {"shop/all": pods.NetworkPolicy("shop", {})}))
    assert known.report()["pods"]["shop/web"][1] is True


def test_only_changes_are_sent_and_a_new_list_drops_what_was_deleted_meanwhile() -> None:
    known = AgentState("n1")
    known.apply(Update(SLICES, {"shop/web-1": slice_of(endpoint(1))}))
    known.apply(Update(SERVICES, {"shop/web": service()}))

    def changes(update: Update) -> Any:
        before = known.report()
        known.apply(update)
        [message] = state.messages(before, known.report(), 1)
        return json.loads(json.dumps(message.message())).get("services")

    assert changes(Update(SERVICES, {"shop/web": service()}, True)) is None
    assert changes(Update(SLICES, {"shop/web-1": slice_of(endpoint(1), owner="db")})) == {KEY: ["web.shop.svc", []]}
    assert changes(Update(SERVICES, {"shop/db": service()}, True)) == {KEY: ["web.shop.svc", ["10.0.0.1 8080"]]}
    assert changes(Update(SERVICES, {"shop/db": None})) == {KEY: None}


def test_a_large_report_is_split_and_only_its_last_part_has_the_lease() -> None:
    entries = {f"key {number}": ("name", ["10.0.0.1 80"] * 20) for number in range(5000)}
    parts = [part.message() for part in state.messages({}, {"services": entries}, 1)]
    assert all(map(wire.encode, parts))
    assert {key: value for part in parts for key, value in part["services"].items()} == entries
    assert [part for part in parts if "lease" in part] == parts[-1:]


def test_switches_converge_on_the_cluster_of_the_secret() -> None:
    ours, other = Token("a", b"key", (("n1", 1),)), Token("b", b"key", (("n2", 1),))
    for shared, own, alive, step in (
        (None, None, [], Step.CREATE),
        (None, ours, ["n1"], Step.PUBLISH),
        (other, None, [], Step.JOIN),
        (other, ours, ["n1"], Step.LEAVE),
        (other, ours, ["n1", "n3"], Step.CONFLICT),
        (ours, ours, ["n1", "n3"], Step.NOTHING),
        (ours, ours, ["n3"], Step.PUBLISH),
        (Token("a", b"old", ours.addresses), ours, ["n1"], Step.PUBLISH),
    ):
        assert joining.next_step(shared, own, alive) == step


def test_control_groups_of_both_versions_are_found() -> None:
    mounts = "none /a cgroup rw,cpuset 0 0\nnone /b cgroup rw,cpu,cpuacct 0 0\nnone /c cgroup2 rw 0 0\n"
    assert control_groups.directories_in("2:cpu,cpuacct:/\n1:pids:/\n0::/init\n", mounts) == ["/b", "/c/init"]


def test_the_unit_runs_the_release_with_the_pods_settings() -> None:
    template = (Path(__file__).parents[3] / "packaging/systemd/system/appswitch.service").read_text()
    lines = install.unit(template, Path("/opt/x"), {"APPSWITCH_SHARE": 'a"%\n'}).splitlines()
    assert {"ExecStart=/opt/x daemon", "ExecReload=/opt/x up --upgrade"} < set(lines)
    assert lines[lines.index("[Service]") + 1] == r'Environment="APPSWITCH_SHARE=a\"%%\n"'


def test_without_the_client_library_the_agent_names_the_extra() -> None:
    code = "import os, sys; sys.modules['kubernetes'] = None; os.geteuid = lambda: 0; import appswitch.cli.main as m; "
    line = [sys.executable, "-c", code + "sys.exit(m.main())", "kubernetes", "agent", "--node", "n1"]
    done = subprocess.run(line, capture_output=True, text=True)
    assert done.returncode == 1
    assert "pip install 'appswitch[kubernetes]'" in done.stderr
