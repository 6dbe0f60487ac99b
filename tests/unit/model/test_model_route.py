"""The routing decision, from values alone."""

import errno
from dataclasses import replace

import pytest

from appswitch.model.address import ANY4, pack
from appswitch.model.apps import app_tags
from appswitch.model.cluster.gateway import ALL_DRAINED
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.cluster_ip import found_service
from appswitch.model.routing.egress import Virtual, refusal_reason
from appswitch.model.routing.granting import restriction
from appswitch.model.routing.results import ByEngine, ByGateway, Deny, Direct, Reach, Refuse
from appswitch.model.routing.route import EGRESS_DENIED, NO_GATEWAY, Caller, Lookup, route
from appswitch.model.service import TCP, UDP, Service
from appswitch.model.states import DRAINING
from appswitch.model.telemetry.flow import ALL_DRAINING, NO_LISTENER, NO_OWNER, Flow
from appswitch.model.virtual_ip import DEFAULT_RANGE

CLIENT = Identity("client", pack("100.64.1.3"), (), 0)
WEB = Service(
    vip=pack("100.64.1.2"),
    port=80,
    instance=1,
    program=1,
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
UP, DRAINED = replace(WEB, host="g1"), replace(WEB, host="g2", state=DRAINING)
FAR, UNOWNED, NEIGHBOUR = "192.0.2.1", "100.64.9.9", "172.17.0.3"
CONTAINER = Container("id", "", "172.17.0.2", None, engine_namespace=1, engine_first=True)
OWN = EngineNamespace(1, "client", CLIENT.vip, (), (Attachment("172.17.0.2", 16, "bridge"),))
TARGET = EngineNamespace(2, "web", WEB.vip, (), (Attachment(NEIGHBOUR, 16, "bridge"),))
EGRESS = ["allow", "gateway", "deny"]


def decide(address, egress="allow", policy=None, container=None, protocol=TCP, **facts):
    to = Lookup(pack(address), 80, protocol, virtual=pack(address) in Virtual(DEFAULT_RANGE), **facts)
    return route(Caller(CLIENT, egress, container), to, Access(policy and read(policy).policy("policy")))


@pytest.mark.parametrize("egress", EGRESS)
def test_egress_settings_do_not_affect_a_virtual_ip(egress):
    def to_web(*rows, **keywords):
        return decide("100.64.1.2", egress, is_vip=True, rows=rows, **keywords)

    assert to_web(WEB).instances == [WEB]
    assert to_web() == Refuse(NO_LISTENER, errno.ECONNREFUSED)
    assert "listens only on its own localhost" in to_web(replace(WEB, bound=pack("127.0.0.1"))).reason
    assert to_web(replace(WEB, state=DRAINING)) == Refuse(ALL_DRAINING, errno.ECONNREFUSED, "web")
    assert to_web(WEB, policy="default = 'deny'") == Deny("the default at line 1 of policy", "web", 1)


@pytest.mark.parametrize("address", ["192.0.2.1", "2001:db8::1", "100.128.0.0"])
def test_an_outside_address_is_reached_directly(address):
    assert type(decide(address, gateways=[UP])) is Direct
    assert decide(address, "deny") == EGRESS_DENIED


@pytest.mark.parametrize("address", ["100.64.0.1", "100.127.255.255", "169.254.3.4"])
def test_an_unowned_virtual_ip_never_leaves_the_host(address):
    refusal = Refuse(refusal_reason(pack(address)), errno.EHOSTUNREACH)
    for egress in ("allow", "gateway"):
        assert decide(address, egress, "default = 'deny'", gateways=[UP]) == refusal
    assert decide(address, "deny") == EGRESS_DENIED


@pytest.mark.parametrize("protocol", [TCP, UDP])
def test_gateways_up_drained_and_absent(protocol):
    def by(*gateways):
        return decide(FAR, "gateway", protocol=protocol, gateways=gateways)

    assert (type(by(DRAINED, UP)), by(DRAINED, UP).gateways) == (ByGateway, [UP])
    assert by(DRAINED) == Refuse(ALL_DRAINED, errno.ENETUNREACH)
    assert by() == NO_GATEWAY


@pytest.mark.parametrize("gateways", [[UP], [DRAINED], []])
@pytest.mark.security
def test_policy_is_checked_before_gateways(gateways):
    denial = decide(FAR, "gateway", "default = 'deny'", gateways=gateways)
    assert denial == Deny("the default at line 1 of policy", "outside", 1, outside=True)


def test_multicast_datagrams_do_not_leave():
    assert decide("224.0.0.251", protocol=UDP) == Refuse(NO_OWNER, errno.EHOSTUNREACH)


@pytest.mark.parametrize("egress", EGRESS)
def test_a_container_reaches_another_directly_or_by_the_engines_network(egress):
    def to_neighbour(target=TARGET, **keywords):
        return decide(NEIGHBOUR, egress, container=CONTAINER, caller_namespace=OWN, target=target, **keywords)

    assert type(to_neighbour(rows=[WEB])) is Reach
    closed = to_neighbour()
    assert (type(closed), closed.service, closed.no_listener) == (ByEngine, "web", True)
    apart = to_neighbour(TARGET._replace(attachments=(Attachment(NEIGHBOUR, 16, "other"),)), rows=[WEB])
    assert (type(apart), apart.no_listener) == (ByEngine, False)
    assert to_neighbour(policy="default = 'deny'").service == "web"


@pytest.mark.security
def test_an_on_link_address_needs_no_gateway_but_passes_policy():
    def on_link(**keywords):
        return decide("172.17.0.1", "gateway", container=CONTAINER, caller_namespace=OWN, **keywords)

    assert type(on_link()) is ByEngine
    assert type(on_link(policy="default = 'deny'")) is Deny


@pytest.mark.parametrize("protocol", [TCP, UDP])
def test_an_engines_network_is_outside_to_a_program_of_the_host(protocol):
    assert type(decide(NEIGHBOUR, protocol=protocol, target=TARGET)) is Direct
    assert decide(NEIGHBOUR, "deny", protocol=protocol, target=TARGET) == EGRESS_DENIED
    assert type(decide(NEIGHBOUR, "deny", protocol=protocol, target=TARGET, rows=[WEB])) is Reach


def test_only_a_listener_ends_the_wait_for_a_service():
    assert found_service(decide("100.64.1.2", is_vip=True, rows=[WEB], policy="default = 'deny'"))
    assert not any(found_service(decide(UNOWNED, egress)) for egress in EGRESS)


def test_a_flow_shows_the_decision():
    def shown(*arguments, **keywords):
        flow = Flow("client", 1, None, FAR, 80, TCP).decided(decide(*arguments, **keywords))
        return flow.verdict, flow.transport

    assert shown(FAR) == ("allowed", "egress")
    assert shown(FAR, "gateway", gateways=[UP]) == ("allowed", "gateway")
    assert shown(FAR, "gateway", gateways=[DRAINED]) == ("failed", None)
    assert shown(FAR, "gateway") == ("denied", None)
    assert shown(UNOWNED) == ("refused", None)


def from_sandbox(entries, *rows, tags=(), audit=False, address="100.64.1.2", **facts):
    identity = replace(CLIENT, tags=tags)
    caller = Caller(identity, restriction=restriction(entries, audit), is_sandboxed=True, links={"site": "web"})
    return route(caller, Lookup(pack(address), 80, TCP, rows, is_vip=not facts, **facts), Access(None))


UNLISTED = Deny("not in the allow list: add --egress-allow web:80", "web", name="web")


@pytest.mark.parametrize("entry", ["web", "web:80", "web.appswitch", "*.appswitch", "site", "100.64.1.2:80"])
@pytest.mark.security
def test_a_sandbox_reaches_a_listed_program(entry):
    assert from_sandbox(entry, WEB).instances == [WEB]


@pytest.mark.parametrize("entry", ["none", "web:81", "site:81", "*.web", "100.64.1.2:81"])
@pytest.mark.security
def test_a_sandbox_reaches_no_other_program(entry):
    assert from_sandbox(entry, WEB) == UNLISTED
    assert from_sandbox(entry, WEB, audit=True).unenforced == UNLISTED


@pytest.mark.security
def test_a_sandbox_reaches_only_the_listed_name_at_a_shared_address():
    assert from_sandbox("web", replace(WEB, name="proxy", program=2), WEB).instances == [WEB]


@pytest.mark.security
def test_a_sandbox_reaches_the_parts_of_its_own_application_file():
    tags = (("app.file", "1234"),)
    assert type(from_sandbox("none", replace(WEB, tags=tags), tags=tags)) is Reach
    assert from_sandbox("none", replace(WEB, tags=tags, uid=1), tags=tags) == UNLISTED
    assert from_sandbox("none", replace(WEB, tags=(("app.file", "5678"),)), tags=tags) == UNLISTED


@pytest.mark.parametrize("rows", [(), (WEB,)])
@pytest.mark.security
def test_a_sandbox_needs_an_entry_for_a_container_at_its_engine_address(rows):
    assert from_sandbox("none", *rows, address=NEIGHBOUR, target=TARGET) == UNLISTED
    assert type(from_sandbox("", *rows, address=NEIGHBOUR, target=TARGET)) is Deny
    assert type(from_sandbox("web", *rows, address=NEIGHBOUR, target=TARGET)) in (Reach, Direct)


def test_a_real_link_local_address_is_not_reached_by_a_gateway():
    to = Lookup(pack("169.254.7.7"), 80, TCP, gateways=[UP])
    assert type(route(Caller(CLIENT, "allow"), to, Access(None))) is Direct
    assert type(route(Caller(CLIENT, "gateway"), to, Access(None))) is Deny


def test_two_folders_applications_stay_apart_although_they_share_a_virtual_ip():
    one, other = (Party("shop", WEB.vip, ((app_tags.FILE, digest),), host="a") for digest in ("1", "2"))
    access = Access(read("default = 'allow'").policy("policy"))
    assert access.verdict(one, one, 80, TCP).allowed
    assert access.verdict(one, other, 80, TCP).rule == "it belongs to another folder's application"
