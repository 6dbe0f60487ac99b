"""Decisions of routing and policy that few programs meet."""

from contextlib import closing

import pytest

from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.identity import Identity
from appswitch.model.options import host_ports, no_proxy
from appswitch.model.options.proxy import Proxies, parse_option
from appswitch.model.policy import by_name
from appswitch.model.policy.document.suggest import SideChooser
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import granting, host_loopback, proxying
from appswitch.model.routing.host_loopback import MACHINE, MachinePort
from appswitch.model.routing.results import Direct, Refuse
from appswitch.model.routing.route import Caller
from appswitch.model.routing.sandbox_other_programs import SandboxedClient
from appswitch.table.store import Table
from support import policies

IDENTITY = Identity("web", pack("100.64.1.2"), (), 1000)
RESTRICTION = granting.restriction("example.test", False)
PROXY = parse_option("http://127.0.0.1:3128")
PROXY_PORT = MachinePort(LOOPBACK4, 3128, MACHINE)


@pytest.mark.security
def test_a_program_that_may_not_have_its_name_resolves_nothing(tmp_path):
    client = Party("web", IDENTITY.vip, (), 1000, "ann", "a")
    with closing(Table(str(tmp_path / "table"))) as table:
        assert by_name.may_resolve(table.policy.access(), client, "example.test")
        policies.enforce(table, policies.owner("name = 'web'", "user = 1000"))
        assert by_name.may_resolve(table.policy.access(), client, "example.test")
        assert not by_name.may_resolve(table.policy.access(), client._replace(uid=1001), "example.test")


def test_a_suggested_rule_selects_one_part_of_an_application():
    [side] = SideChooser([]).for_label("shop/db")
    [tag] = side.tag
    assert (side.name, tag.partition("=")[2]) == ("shop", "shop/db")


@pytest.mark.parametrize(("name", "expected"), [("example.test", True), ("db", False), ("direct.test", False)])
def test_only_a_name_for_the_proxy_gets_a_stand_in_address(name, expected):
    proxies = Proxies(used=PROXY, no_proxy=no_proxy.normalize("direct.test"))
    assert proxying.may_stand_in(proxies, None, name, ()) == expected


def test_a_sandbox_is_advised_to_list_a_nameless_server_by_its_address():
    denial = SandboxedClient(IDENTITY, RESTRICTION, {}).denial(Party("", pack("10.1.2.3")), 80)
    assert "10.1.2.3:80" in denial.rule


def test_advice_that_is_no_entry_was_not_followed():
    assert granting.has_entry(RESTRICTION.allowed, "example.test:443")
    assert not granting.has_entry(RESTRICTION.allowed, "example.test:99999")


@pytest.mark.parametrize(("ports", "expected"), [("all", Refuse), ("3128", Direct)])
def test_an_early_health_check_reaches_only_host_ports_that_are_listed_by_number(ports, expected):
    allowed = host_ports.parse([ports])
    route = host_loopback.decide(Caller(IDENTITY), allowed, PROXY_PORT, Access())
    assert isinstance(route.decision, Direct)
    assert isinstance(host_loopback.for_early_check(route, allowed).decision, expected)


def test_a_program_with_a_list_is_not_advised_to_open_the_port_of_a_proxy():
    def reason(proxies):
        caller = Caller(IDENTITY, restriction=RESTRICTION, proxies=proxies)
        return host_loopback.decide(caller, (), PROXY_PORT, Access()).decision.reason

    assert "add --host-port 3128" in reason(Proxies())
    assert "add --host-port 3128" not in reason(Proxies(known=(PROXY,)))


@pytest.mark.security
@pytest.mark.parametrize(
    ("is_copy", "confinement", "advice"),
    [
        (True, {}, "`appswitch app up --host-ports all`"),
        (False, {}, "--host-port all "),
        (True, {"is_sandboxed": True}, "`appswitch app up --host-ports 5432,PORT`"),
        (True, {"restriction": RESTRICTION}, "`appswitch app up --host-ports 5432,PORT`"),
        (False, {"is_sandboxed": True}, "--host-port PORT "),
    ],
)
def test_advice_for_an_ephemeral_port_lasts_and_keeps_a_program_confined(is_copy, confinement, advice):
    caller = Caller(Identity("web", IDENTITY.vip, (("app.file", "a"),) if is_copy else (), 1000), **confinement)

    def reason(port):
        return host_loopback.decide(
            caller, (5432,), MachinePort(LOOPBACK4, port, MACHINE), Access(), [40001]
        ).decision.reason

    assert (advice in reason(40000), "4000" in reason(40000), "all" in reason(40000)) == (True, False, not confinement)
    assert ("6379" in reason(6379), "40001" in reason(6379), "all" in reason(6379)) == (True, False, False)


def test_an_audit_notes_a_proxy_among_the_host_ports():
    caller = Caller(IDENTITY, restriction=granting.restriction("example.test", True), proxies=Proxies(known=(PROXY,)))
    assert "proxy" in host_loopback.decide(caller, host_ports.ALL, PROXY_PORT, Access()).decision.unenforced.rule
