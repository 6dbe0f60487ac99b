"""The checks that keep allow lists and `domain` effective where the switch decides without a running program."""

from types import SimpleNamespace

import pytest

from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import native, options, placement
from appswitch.model.address import pack
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.identity import Identity, Refusal
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.policy import by_name
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import granting
from appswitch.model.routing.results import Deny
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, UDP
from appswitch.relay.dns.server import is_own_server
from appswitch.switch.program_request import check_request
from appswitch.switch.supervisor.programs import confinement
from appswitch.trap.options import ProgramOptions

pytestmark = pytest.mark.security

LISTED = {ProgramSpec.egress_allow: ["a.test"]}
CONTAINER = Container("id", "", "", None)


def access(text=None):
    return Access(text and read(text).policy("policy 1"))


def test_the_kernel_generator_is_refused():
    for given in (LISTED, {ProgramSpec.egress_audit: True}):
        option = f"--{next(iter(given)).option}"
        with pytest.raises(Refusal, match=option):
            check_request(ProgramSpec(given | {ProgramSpec.generator: "kernel"}).request())


def test_only_the_cgroup_hook_replaces_landlock(monkeypatch):
    monkeypatch.setattr(confinement.landlock, "abi", lambda: 3)
    listed = ProgramOptions(egress_allow="a.test")
    confinement.check_enforceable(listed, CONTAINER._replace(guarded=True), lambda: "there is no hook")
    confinement.check_enforceable(listed, None, lambda: "")
    for container, gap in ((None, "there is no hook"), (CONTAINER, "")):
        with pytest.raises(Refusal, match="without Landlock"):
            confinement.check_enforceable(listed, container, lambda gap=gap: gap)


def test_a_container_with_a_list_sets_no_rules_and_never_runs_natively():
    def mode(decided, *granted):
        config = {"process": {"capabilities": {"bounding": granted}}}
        return native.decide(decided, config, on_host=False, firewalled=True)

    def labelled(audit):
        return options.decide(Facts("a", {"appswitch.egress-allow": "a.test", "appswitch.egress-audit": audit}))

    plain = options.decide(Facts("a"), scoped=True)
    assert (mode(plain).native, mode(plain.with_allow_list("a.test", False)).native) == (True, False)
    assert not mode(labelled("True"), "CAP_NET_ADMIN").native
    with pytest.raises(Refusal, match="CAP_NET_ADMIN"):
        mode(labelled("false"), "CAP_NET_ADMIN")


def test_which_dns_servers_are_a_containers_own():
    servers = "127.0.0.1", "::1", "0.0.0.0", "10.0.0.2", "10.0.0.3"
    assert [placement.is_own_upstream([each], [Attachment("10.0.0.2", 24)]) for each in servers] == [True] * 4 + [False]
    program = SimpleNamespace(identity=None, engine_first=True, enforces_allow_list=True, may_send_from=lambda _: True)
    assert not is_own_server(program, SimpleNamespace(destination=pack("fe80::7")))


def test_a_list_denies_multicast():
    caller = Caller(Identity("api", pack("100.64.0.9"), (), 0), restriction=granting.restriction("a.test", False))
    assert isinstance(route(caller, Lookup(pack("224.0.0.251"), 5353, UDP), access()), Deny)


def test_a_gateway_allows_only_what_some_name_would():
    rules = access(
        'default = "deny"\n[[rule]]\nfrom = { name = "api" }\nto = { domain = "*.a.test", port = 7 }\naction = "allow"'
    )

    def is_allowed(client="api", address="192.0.2.1", port=7):
        return by_name.verdict_for_any_name(rules, Party(client), pack(address), port, TCP).allowed

    assert is_allowed()
    assert not any((is_allowed(client="other"), is_allowed(address="10.0.0.1"), is_allowed(port=8)))
