"""The paths that `route()` chooses after its checks: detours, ClusterIPs, the fallback of pods, and redirects."""

from collections import Counter
from dataclasses import replace

import pytest

from appswitch.model.address import ANY4, pack
from appswitch.model.containers import detours
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import PODS, EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.cluster_ip import ClusterIp, Translate, first_index
from appswitch.model.routing.engine_paths import Servers
from appswitch.model.routing.results import Deny, Direct, DirectFirst, DirectUnlessServed, Reach
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, Service

CLIENT = Identity("client", pack("100.64.1.3"), (), 0)
WEB = Service(
    vip=pack("100.64.1.2"),
    port=80,
    instance=1,
    program=2,
    name="web",
    tags=(),
    bound=ANY4,
    dual=False,
    listener="l/1",
    real=("127.0.0.1", 4000),
    balance="round-robin",
    transport="auto",
    since=1.0,
    uid=0,
    cookie=1,
)
FAR_WEB = replace(WEB, host="far", listener="")
CONTAINER = Container("id", "", "10.0.0.1", None, engine_namespace=1)
IN_POD = Caller(CLIENT, container=CONTAINER._replace(owner="pod default/client"))
DENY_ALL = Access(read('default = "deny"').policy("policy"))


def pod(number, **fields):
    return EngineNamespace(
        number,
        f"pod{number}",
        WEB.vip,
        (),
        (Attachment(f"10.0.0.{number}", 24, PODS, routed=True),),
        pod=True,
        **fields,
    )


def to_web(rows, *namespaces, own=None, **facts):
    """A lookup of the virtual IP, at which program N runs in namespace N."""
    servers = Servers(namespaces, lambda namespace, row: namespace.id == row.program)
    return Lookup(WEB.vip, 80, TCP, rows, is_vip=True, caller_namespace=own or pod(1), servers=servers, **facts)


def test_a_virtual_ip_becomes_engine_addresses_only_if_a_rule_may_apply():
    assert type(route(IN_POD, to_web([WEB], pod(2)), Access())) is Reach
    decision = route(IN_POD, to_web([WEB], pod(2, detour=detours.FIREWALL), pod(3)), Access())
    assert decision.is_vip
    assert decision.service == ClusterIp("pod2", ((pack("10.0.0.2"), 80),))


def test_a_detour_loses_no_instance_unless_the_client_itself_must_take_it():
    rows = [WEB, replace(WEB, program=9, instance=2)]
    assert route(IN_POD, to_web(rows, pod(2, detour=detours.FIREWALL)), Access()).instances == rows
    assert isinstance(route(IN_POD, to_web(rows, pod(2), own=pod(1, detour=detours.FIREWALL)), Access()), Translate)


def test_a_program_takes_no_detour_to_its_own_virtual_ip():
    caller = IN_POD._replace(identity=replace(CLIENT, vip=WEB.vip))
    assert type(route(caller, to_web([WEB], pod(2, detour=detours.FIREWALL)), Access())) is Reach


def test_a_pod_falls_back_to_the_pod_network_for_another_node():
    decision = route(IN_POD, to_web([FAR_WEB], pod(2, host="far")), Access())
    assert isinstance(decision, DirectFirst)
    assert decision.pod_addresses == [pack("10.0.0.2")]


@pytest.mark.parametrize(
    ("caller", "to"),
    [
        pytest.param(IN_POD, to_web([FAR_WEB], pod(2, host="far"), is_secure=True), id="secure cluster"),
        pytest.param(IN_POD, to_web([FAR_WEB]), id="server is no pod"),
        pytest.param(Caller(CLIENT, container=CONTAINER), to_web([FAR_WEB], pod(2, host="far")), id="client is no pod"),
    ],
)
def test_no_other_connection_has_a_fallback(caller, to):
    assert type(route(caller, to, Access())) is Reach


@pytest.mark.security
def test_no_path_allows_what_the_policy_denies():
    assert isinstance(route(IN_POD, to_web([FAR_WEB], pod(2, host="far"), is_redirected=True), DENY_ALL), Deny)
    assert isinstance(route(IN_POD, to_web([WEB], pod(2, detour=detours.FIREWALL)), DENY_ALL).untranslated, Deny)


def test_a_cluster_ip_is_translated_for_pods_alone():
    service = ClusterIp("default/web", ((pack("10.0.0.2"), 8080),))
    to = Lookup(pack("10.96.0.10"), 80, TCP, caller_namespace=pod(1), cluster_ip=service)
    decision = route(IN_POD, to, Access())
    assert (decision.service, decision.by_kube_proxy, decision.is_vip) == (service, False, False)
    assert not isinstance(route(IN_POD, to._replace(caller_namespace=pod(1)._replace(pod=False)), Access()), Translate)


@pytest.mark.security
def test_a_pod_that_is_an_endpoint_leaves_its_cluster_ip_to_the_proxy_unless_there_is_a_policy():
    service = ClusterIp("default/web", ((pack("10.0.0.1"), 8080),))
    to = Lookup(pack("10.96.0.10"), 80, TCP, caller_namespace=pod(1, plain=True), cluster_ip=service)
    assert route(IN_POD, to, Access()).by_kube_proxy
    assert not route(IN_POD, to, DENY_ALL).by_kube_proxy


def test_a_redirected_address_reaches_its_instances_or_asks_its_host_first():
    assert route(Caller(CLIENT), to_web([WEB], is_redirected=True), Access()).is_redirected
    outside = Lookup(pack("192.0.2.1"), 80, TCP)
    assert type(route(Caller(CLIENT), outside, Access())) is Direct
    assert type(route(Caller(CLIENT), outside._replace(is_redirected=True), Access())) is DirectUnlessServed


@pytest.mark.parametrize("step", [1, 4, 4096])
def test_sockets_are_spread_over_the_endpoints_however_far_apart_their_cookies_are(step):
    service = ClusterIp("default/web", tuple((pack("10.0.0.2"), port) for port in range(1, 5)))
    shares = Counter(first_index(service, number * step) for number in range(1000))
    assert all(200 < shares[index] < 300 for index in range(4))
