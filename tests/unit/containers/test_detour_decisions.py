"""When a container takes its engine's network, and what still holds there."""

import errno

import pytest

from appswitch.features.kubernetes import pods, policy_apis
from appswitch.model.address import pack
from appswitch.model.containers import detours, engine_tags, namespace_changes
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import PODS, EngineNamespace, PodFacts
from appswitch.model.identity import Identity
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import ClusterIp, Translate
from appswitch.model.routing.results import ByEngine, Deny, Direct, Refuse
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, UDP

VIP = pack("100.64.1.2")
CLIENT = Identity("client", VIP, (), 0)


def box(number: int, network: str = "front", **fields) -> EngineNamespace:
    attachment = Attachment(f"10.0.0.{number}", 24, network, routed=fields.get("pod", False))
    return EngineNamespace(number, f"box{number}", VIP, (), (attachment,), **fields)


def test_a_virtual_ip_is_replaced_only_where_the_engine_connects_the_two() -> None:
    def found(own, *servers):
        return [server.id for server, _ in detours.targets(own, servers, VIP)]

    walled = box(1, detour=detours.FIREWALL)
    assert found(box(1), box(2)) == []
    assert found(walled, box(2), box(3, "back"), box(4, host="far")) == [2]
    assert found(box(2), walled, box(3)) == [1, 3]
    assert found(box(2, PODS, pod=True), box(3, "", pod=True, host="far", detour=detours.NETWORK_POLICY)) == [3]
    assert found(None, box(2, detour=detours.CHOSEN)) == []
    assert found(None, walled._replace(tags=((engine_tags.ACCESS, engine_tags.ISOLATED),))) == [1]


@pytest.mark.parametrize("access", ["", engine_tags.MEMBERS])
@pytest.mark.parametrize("cause", detours.EXPLANATIONS)
@pytest.mark.security
def test_only_rules_forbid_direct_connections_and_only_while_they_last(cause: str, access: str) -> None:
    container = Container("id", "", "", None, attachments=box(1).attachments, access=access)
    tags = namespace_changes.tags((), namespace_changes.with_detour(container, (), cause), None).tags
    assert engine_tags.has_rules(tags) == (cause in detours.STRICT)
    assert not engine_tags.has_rules(namespace_changes.tags(tags, container, None).tags)


def test_a_pod_keeps_its_cause_while_the_agent_is_away() -> None:
    container, seen = Container("id", "pod a/b", "", None, access=engine_tags.MEMBERS), []
    for facts in (PodFacts((), None, detour=detours.OTHER_POLICY), None, PodFacts((), False)):
        container = namespace_changes.update_pod(container, [], facts)
        seen.append(namespace_changes.detour([container]))
    assert seen == [detours.OTHER_POLICY, detours.OTHER_POLICY, ""]


def test_a_record_keeps_its_detour() -> None:
    record = box(1, detour=detours.FIREWALL, open_to_members=True)
    assert EngineNamespace.from_record("", record.value()) == record


def outside(address: str, *, plain: bool = True, egress: str = "allow", detour: str = "", protocol: int = TCP, **facts):
    caller = Caller(CLIENT, egress, Container("id", "", "", None, engine_namespace=1, plain=plain))
    return route(caller, Lookup(pack(address), 80, protocol, caller_namespace=box(1, detour=detour), **facts), Access())


@pytest.mark.parametrize("protocol", [TCP, UDP])
def test_a_free_address_of_the_range_is_outside_only_for_a_container_without_keys(protocol: int) -> None:
    def decide(**how):
        return outside("100.101.0.5", virtual=True, protocol=protocol, **how)

    assert type(decide()) is Direct
    assert decide(plain=False).error == decide(reserved_for="away").error == errno.EHOSTUNREACH
    assert type(decide(egress="deny")) is type(decide(egress="gateway")) is Deny
    assert type(outside("169.254.3.4", virtual=True, protocol=protocol)) is Refuse


@pytest.mark.security
def test_rules_are_bypassed_neither_by_a_gateway_nor_when_they_cannot_be_copied() -> None:
    assert "bypass" in outside("192.0.2.1", egress="gateway", detour=detours.FIREWALL).rule
    assert type(outside("192.0.2.1", detour=detours.UNCOPIED_RULES)) is Deny
    assert type(outside("192.0.2.1", detour=detours.UNCOPIED_RULES, protocol=UDP)) is Direct


def test_who_sends_to_the_cluster_ip_itself() -> None:
    def is_left(client, endpoint="10.0.0.2", *, is_judged=False):
        return cluster_ip.is_left_to_kube_proxy(client, ClusterIp("web", ((pack(endpoint), 80),)), is_judged=is_judged)

    direct = box(1, PODS, pod=True, plain=True)
    assert not is_left(direct)
    assert is_left(box(1, "", pod=True))
    assert is_left(direct._replace(attachments=(Attachment("10.0.0.1", 24, PODS, isolated=True),)))
    assert is_left(direct, "10.0.0.1")
    assert not is_left(direct, "10.0.0.1", is_judged=True)


@pytest.mark.security
def test_policy_still_judges_the_endpoints_of_a_cluster_ip_that_is_left_to_kube_proxy() -> None:
    allowed = Party("client"), Verdict(True, "")
    decisions = {1: ByEngine(*allowed, "pod"), 2: Deny("rule", "pod"), 3: Deny("rule", "outside", outside=True)}

    def decide(*ports):
        translate = Translate(
            ClusterIp("web", tuple((b"", port) for port in ports)), Direct(*allowed), by_kube_proxy=True
        )
        [choice] = cluster_ip.choices(translate, (b"ip", 80), 0, lambda _, port: decisions[port])
        return choice.port, type(choice.decision)

    assert [decide(), decide(2, 1), decide(2), decide(1, 3)] == [(80, Direct), (80, ByEngine), (2, Deny), (3, Deny)]


@pytest.mark.parametrize("aggregated", [True, False])
@pytest.mark.security
def test_other_policy_apis_are_found_by_group_or_by_kind(aggregated: bool) -> None:
    kinds = {"networking.k8s.io": "NetworkPolicy", "apps": "Deployment", "x.test": "FQDNNetworkPolicy"}
    kinds |= {"networking.k8s.aws": "PolicyEndpoint", "projectcalico.org": "IPPool"}
    documents = {f"{group}/v1": {"resources": [{"kind": kind}]} for group, kind in kinds.items() if group != "apps"}
    documents[""] = {"groups": [{"name": group, "versions": [{"groupVersion": f"{group}/v1"}]} for group in kinds]}
    if aggregated:
        versions = {group: [{"resources": [{"responseKind": {"kind": kind}}]}] for group, kind in kinds.items()}
        documents = {"": {"items": [{"metadata": {"name": group}, "versions": versions[group]} for group in kinds]}}
    groups = policy_apis.discover(lambda path, _: documents.get(path))
    assert policy_apis.with_other_policies(groups) == ["networking.k8s.aws", "projectcalico.org", "x.test"]


@pytest.mark.parametrize("key", ["ingress-bandwidth", "egress-bandwidth", "other"])
def test_bandwidth_annotations(key: str) -> None:
    item = {"metadata": {"namespace": "a", "uid": "1", "annotations": {f"kubernetes.io/{key}": "1M"}}, "spec": {}}
    assert pods.read_pod(item).has_bandwidth_limit == (key != "other")


def test_no_virtual_ip_leads_to_a_neighbour_past_the_hosts_rules() -> None:
    def on(network: str, id_: int, detour: str = "") -> EngineNamespace:
        return EngineNamespace(id_, "", bytes(16), (), (Attachment(f"10.0.0.{id_}", 24, network),), detour=detour)

    ruled, neighbour, v4, v6 = on("a", 1, detours.HOST_RULES), on("a", 2), pack("100.64.0.1"), pack("fd00::1")
    assert detours.would_bypass(ruled, neighbour, v6, is_own_vip=False)
    assert detours.would_bypass(ruled, neighbour, v4, is_own_vip=True)
    assert not detours.would_bypass(ruled, neighbour, v4, is_own_vip=False)  # that takes a detour
    assert not detours.would_bypass(ruled, ruled, v4, is_own_vip=True)
    assert not detours.would_bypass(ruled, on("b", 2), v6, is_own_vip=False)
    assert not detours.would_bypass(on("a", 1), neighbour, v6, is_own_vip=False)
