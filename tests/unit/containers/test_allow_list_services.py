"""How a pod's allow list treats Services, their names, and the steps of a search for a name."""

from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from appswitch.model.address import pack
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import PODS, EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.options.proxy import NO_PROXIES
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import cluster_ip, granting
from appswitch.model.routing.cluster_ip import ClusterIp, Translate
from appswitch.model.routing.results import Deny, GoOutside
from appswitch.model.routing.route import Caller
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.table.containers import neighbour_names
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.routes import Routes
from appswitch.table.store import Table

pytestmark = pytest.mark.security

DOMAINS = ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]
DB = "db.shop.svc.cluster.local"
AT, UNDER_RUNC, UNDER_APPSWITCH = (pack("10.96.0.5"), 80), (pack("10.244.1.7"), 8080), (pack("10.244.0.2"), 8080)
CLIENT = Identity("app", pack("100.64.0.1"), (), 0)
POD = Container("id", "pod shop/app", "", None, engine_namespace=1, engine_first=True)._replace(
    search_domains=[*DOMAINS, "corp.example"], engine_domains=DOMAINS
)


def put_pod(table, number, network=PODS):
    attachment = Attachment(f"10.244.0.{number}", 24, network, routed=True)
    pod = EngineNamespace(number, f"pod{number}", pack(f"100.64.0.{number}"), (), (attachment,), pod=True)
    table.engine_namespaces.put(number, pod)


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as opened:
        put_pod(opened, 1)
        put_pod(opened, 2)
        GrantWriter(opened.grants).add(1, DB, [AT[0]])
        opened.cluster_ips.set_lease({})
        yield opened


def report(table, *endpoints):
    table.cluster_ips.update({AT: ClusterIp("db.shop.svc", endpoints)})


def connect(table, allowed, *, audit=False, access=None, to=AT):
    """Return the first choice of a connect."""
    caller = Caller(CLIENT, container=POD, program=1, restriction=granting.restriction(allowed, audit))
    routes = Routes(table, DEFAULT_RANGE, list)

    def decide(address, port):
        return routes.connect(caller, address, port, access=access)[0]

    if isinstance(decision := decide(*to), Translate):
        return next(cluster_ip.choices(decision, to, 0, decide))
    return cluster_ip.Choice(*to, decision)


@pytest.mark.parametrize("network", [PODS, ""], ids=["direct", "by kube-proxy"])
def test_the_list_judges_the_service_in_place_of_its_endpoints(table, network):
    put_pod(table, 1, network)
    report(table, UNDER_RUNC)
    for entry in (DB, f"{DB}:80", "db", "db.shop", "*.svc.cluster.local", "10.96.0.5:80", "10.244.0.0/16"):
        *address, decision = connect(table, entry)
        assert isinstance(decision, GoOutside), entry
        assert tuple(address) == (UNDER_RUNC if network else AT)
    for entry in ("none", f"{DB}:8080", "*.shop"):
        *address, denial = connect(table, entry)
        assert (tuple(address), granting.advised_entry(denial.rule)) == (AT, f"{DB}:80")
    assert isinstance(connect(table, DB, to=UNDER_RUNC).decision, Deny)
    assert connect(table, DB, audit=True).decision.unenforced is None
    assert granting.advised_entry(connect(table, "none", audit=True).decision.unenforced.rule) == f"{DB}:80"


def test_a_listed_service_is_still_subject_to_the_policy(table):
    report(table, UNDER_RUNC)
    assert isinstance(connect(table, DB, access=Access(read('default = "deny"').policy("policy"))).decision, Deny)


def test_only_a_service_of_pods_under_appswitch_needs_no_entry_while_the_agent_is_away(table):
    table.cluster_ips.set_lease(None)
    for endpoints, needs_entry in (([UNDER_APPSWITCH], False), ([UNDER_APPSWITCH, UNDER_RUNC], True)):
        report(table, *endpoints)
        assert isinstance(connect(table, "none").decision, Deny) is needs_entry
        assert neighbour_names.addresses(table, POD, DB) == ([] if needs_entry else ["10.96.0.5"])
        assert isinstance(connect(table, DB).decision, GoOutside)
    report(table)
    assert isinstance(connect(table, "none").decision, Deny)
    table.cluster_ips.update({AT: None})
    assert neighbour_names.addresses(table, POD, DB) == []


def test_a_wildcard_grants_private_addresses_only_below_the_engines_domains():
    allowed = granting.restriction("*.cluster.local *.corp.example wiki", False).allowed
    assert granting.check(allowed, *AT, [DB], POD) == DB
    assert isinstance(granting.check(allowed, *AT, [DB]), Deny)
    assert isinstance(granting.check(allowed, *AT, ["db.corp.example"], POD), Deny)
    assert not granting.match(granting.restriction("wiki", False).allowed, "wiki.corp.example", POD)


@pytest.mark.parametrize(
    ("allowed", "wanted", "expected"),
    [
        ("none", "db", {DB}),
        ("none", DB, {DB}),
        ("none", f"{DB}.", {DB}),
        ("none", "db.other.svc.cluster.local.", {"db.other.svc.cluster.local"}),
        ("none", "evil.test", {"evil.test"}),
        ("none", "neighbour", set()),
        ("good.test", "good.test", set()),
        ("*.test", "good.test", set()),
        ("db.other.svc.cluster.local", "db.other", set()),
        ("db.other.svc.cluster.local", "db.other.svc.cluster.local", set()),
        ("*.shop.svc.cluster.local", "evil.test", {"evil.test"}),
        ("*.shop.svc.cluster.local", "db.other.svc.cluster.local", {"db.other.svc.cluster.local"}),
        ("*.corp.example", DB, {DB}),
        ("wiki.corp.example", "wiki", set()),
    ],
)
def test_a_search_is_at_most_one_denial(allowed, wanted, expected):
    existing = {DB, "db.other.svc.cluster.local", "good.test", "evil.test", "wiki.corp.example"}
    outcomes = Mock()
    dns_filter = DnsFilter(Mock(), outcomes, list, "all")
    dns_filter.exempt(lambda _, name: name == "neighbour")
    restriction = granting.restriction(allowed, False)
    asker = SimpleNamespace(
        id=1,
        identity=CLIENT,
        container=POD,
        restriction=restriction,
        enforces_allow_list=True,
        proxies=NO_PROXIES,
        outside_aliases={},
    )
    steps = [] if wanted.endswith(".") else [f"{wanted}.{domain}" for domain in POD.search_domains]
    for name in (*steps, wanted.removesuffix(".")):
        if name == "neighbour":
            break
        if (rule := dns_filter.denial(asker, name)) is not None:
            dns_filter.record_denial(asker, name, rule)
        elif name in existing:
            break
        else:
            dns_filter.on_missing(asker, name)
    recorded = [call.args[2:] for call in outcomes.denied_lookup.call_args_list]
    assert recorded == [(name, granting.denial_rule(name)) for name in expected]


def test_a_short_name_is_no_denial_if_the_search_goes_on_to_a_listed_one():
    outcomes = Mock()
    dns_filter = DnsFilter(Mock(), outcomes, lambda: ["corp.example"], "all")
    restriction = granting.restriction("git.corp.example:22", False)
    asker = SimpleNamespace(id=1, identity=CLIENT, container=None, restriction=restriction)
    for name in ("git", "wiki"):
        dns_filter.record_denial(asker, name, "rule")
    assert [call.args[2] for call in outcomes.denied_lookup.call_args_list] == ["wiki"]


def test_an_audit_records_no_name_that_needs_no_entry():
    outcomes = Mock()
    dns_filter = DnsFilter(Mock(), outcomes, list, "all")
    dns_filter.exempt(lambda _, name: name == "neighbour")
    restriction = granting.restriction("none", True)
    asker = SimpleNamespace(id=1, identity=CLIENT, container=POD, restriction=restriction, proxies=NO_PROXIES)
    for name in ("neighbour", DB):
        dns_filter.audit(asker, name)
    assert [call.args[2] for call in outcomes.denied_lookup.call_args_list] == [DB]


def test_a_containers_names_resolve_only_on_the_networks_that_have_them(table):
    def put(number, *networks, names=()):
        attachments = tuple(Attachment(f"10.{len(each)}.0.{number}", 24, each) for each in networks)
        namespace = EngineNamespace(number, "", pack(f"100.64.0.{number}"), (), attachments, engine_names=names)
        table.engine_namespaces.put(number, namespace)

    put(3, "shop", "bridge")
    put(4, "shop", "other", names=(("", "db"), ("shop", "store"), ("other", "elsewhere")))
    put(5, "other", "bridge", names=(("", "apart"), ("other", "store")))
    client = Container("id", "", "", None, engine_namespace=3, engine_domains=["dns.podman"])
    for name in ("db", "store", "store.shop", "store.dns.podman"):
        assert neighbour_names.addresses(table, client, name) == ["10.4.0.4"]
    for name in ("elsewhere", "apart", "secret.store"):
        assert neighbour_names.addresses(table, client, name) == []

    links = [("shop", "database", "db"), ("shop", "store", "native"), ("shop", "far", "apart"), ("other", "left", "db")]
    linked = client._replace(link_aliases=links)
    found = {alias: neighbour_names.addresses(table, linked, alias) for _, alias, _ in links}
    assert found == {"database": ["10.4.0.4"], "store": [], "far": [], "left": []}
