"""Names, tags and reach of containers, as decisions."""

import ipaddress
import itertools
import random
from contextlib import closing
from pathlib import Path

import pytest

from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import native, options, placement
from appswitch.model.address import pack
from appswitch.model.containers import engine_namespace, engine_tags, namespace_changes
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace, PodFacts
from appswitch.model.identity import MAX_TAGS_SIZE, Identity, Refusal, check_name, check_tags
from appswitch.model.policy.verdict import Access
from appswitch.model.virtual_ip import derived_vip
from appswitch.table import store
from appswitch.table.codec import pack as packed
from appswitch.table.containers import engine_namespaces

BACK, FRONT = Attachment("172.18.0.2", 16, "back", internal=True), Attachment("172.19.0.2", 16, "front")
BRIDGE = Attachment("172.17.0.2", 16, "bridge")
RANGE = ipaddress.IPv4Network("100.64.0.0/10")


def of_project(project: str, labels: dict[str, str] | None = None) -> Facts:
    return Facts("db", labels or {}, owner=f"project {project}", project=project)


def start(facts: Facts, running: list, *places: Attachment, scoped: bool = True) -> Identity:
    found = Container("id", facts.owner, "", None, engine_namespace=len(running) + 1, attachments=places)
    request, container = placement.place(options.decide(facts, scoped=scoped), found, running)
    name = check_name(request["name"])
    tags = namespace_changes.tags(check_tags(request["tags"]), container, None).tags
    running.append((Identity(name, derived_vip(name, RANGE), tags, 0), container))
    return running[-1][0]


def test_with_flat_names_two_projects_share_a_name_only_when_it_is_given() -> None:
    running = []
    assert start(of_project("a"), running, FRONT, scoped=False).tags == ()
    assert start(of_project("b", {"appswitch.name": "db"}), running, FRONT, scoped=False).name == "db"
    with pytest.raises(Refusal, match=r"in use by project a.*--names scoped"):
        start(of_project("c"), running, FRONT, scoped=False)


def test_on_the_default_bridge_a_service_keeps_its_bare_name_while_that_is_free() -> None:
    running = []
    names = [start(of_project(project), running, BRIDGE).name for project in "aba"]
    del running[0], running[1]
    assert [*names, start(of_project("b"), running, BRIDGE).name] == ["db", "db.b", "db", "db.b"]


@pytest.mark.parametrize("word", ["shop-", "My.Shop", "x" * 253, "é", "-", "a.b", "7"])
def test_distinct_engine_names_give_distinct_valid_names(word: str) -> None:
    names = set()
    for each in (word, word + "_"):
        for facts in (of_project(each.replace("é", "e")), Facts("main", owner=f"pod default/{each}")):
            names.add(check_name(options.decide(facts, scoped=True).request["name"]))
    assert len(names) == 4


@pytest.mark.parametrize(
    "key", ["compose.project", "k8s.namespace", "k8s.serviceaccount", "k8s.label.a", "engine.access"]
)
@pytest.mark.parametrize("scoped", [True, False])
@pytest.mark.security
def test_no_label_forges_a_tag_of_the_engine(key: str, scoped: bool) -> None:
    with pytest.raises(Refusal, match="is set by AppSwitch"):
        options.decide(Facts("a", {f"appswitch.tag.{key}": "x"}), scoped=scoped)


def test_plain_containers_reach_each_other_exactly_where_docker_lets_them() -> None:
    chance, access = random.Random(26), Access()
    networks = [Attachment(f"172.{20 + n}.0.2", 16, f"n{n}", n % 2 == 0, n % 3 == 0) for n in range(6)]
    running = []
    for number in range(40):
        start(of_project(f"p{number}"), running, *chance.sample(networks, chance.randrange(3)))
    seen = set()
    for (client, ours), (server, theirs) in itertools.permutations(running, 2):
        allowed = access.verdict(access.party(client), access.party(server), 80, 6).allowed
        assert allowed == any(each in theirs.attachments and not each.isolated for each in ours.attachments)
        seen.add(allowed)
    assert seen == {True, False}


@pytest.mark.parametrize("label", ["appswitch.name", "appswitch.tag.group"])
def test_a_name_or_a_group_keeps_its_reach_across_networks(label: str) -> None:
    running = []
    server = start(of_project("a", {label: "x"}), running, BACK)
    client = start(of_project("b", {label: "x"}), running, FRONT)
    assert engine_tags.isolation_reason(client.tags, server.tags) is None
    assert engine_tags.isolation_reason(client.tags, start(of_project("c"), running, BACK).tags) is not None


@pytest.mark.security
def test_a_pod_is_on_a_network_only_while_no_network_policy_can_select_it() -> None:
    container, found = Container("id", "pod a/b", "", None, access=engine_tags.PUBLIC), [Attachment("10.1.0.2", 24)]
    seen = []
    for selected in (None, False, None, True, None, False):
        container = namespace_changes.update_pod(container, found, PodFacts((), selected))
        seen.append(",".join(value for _, value in namespace_changes.tags((), container, None).tags))
    assert seen == ["public", "public,pods", "public", "isolated", "isolated", "public,pods"]


def test_labels_that_do_not_fit_are_named_and_the_service_account_stays() -> None:
    labels = tuple((f"k8s.label.a{number}", "v" * 60) for number in range(30))
    pod = PodFacts((*labels, ("k8s.serviceaccount", "web"), ("group", "admin")), False)
    tags, dropped = namespace_changes.tags((), Container("id", "pod a/b", "", None, access="members"), pod)
    assert ("k8s.serviceaccount", "web") in tags
    assert ("group", "admin") not in tags
    assert {key for key, _ in labels} - {key for key, _ in tags} == set(dropped) != set()
    assert len(",".join(map("=".join, tags))) <= MAX_TAGS_SIZE


def test_a_new_address_is_on_a_neighbours_network_or_on_an_unknown_one() -> None:
    found = [Attachment("172.19.0.9", 16), Attachment("172.30.0.9", 16)]
    assert namespace_changes.attachments([BACK], found, [FRONT]) == [
        FRONT._replace(address="172.19.0.9"),
        Attachment("172.30.0.9", 16, internal=True),
    ]


def test_another_hosts_address_counts_only_on_a_network_that_spans_hosts() -> None:
    own = EngineNamespace(1, "a", bytes(16), (), (FRONT._replace(address="172.19.0.3"),))
    far = EngineNamespace(2, "b", bytes(16), (), (FRONT,), host="far")
    assert engine_namespace.namespace_at([far], pack(FRONT.address), own) is None
    overlay = far._replace(attachments=(FRONT._replace(routed=True),))
    assert engine_namespace.namespace_at([overlay], pack(FRONT.address), own) == overlay
    assert engine_namespace.namespace_at([overlay], pack(FRONT.address), None) is None


@pytest.mark.parametrize(
    ("address", "egress", "leaves"),
    [
        ("172.18.0.9", "deny", True),
        ("172.19.0.9", "deny", False),
        ("172.19.0.9", "gateway", True),
        ("192.0.2.1", "gateway", False),
    ],
)
def test_neighbours_under_runc_are_reached_on_the_engines_network(address: str, egress: str, leaves: bool) -> None:
    container = Container("id", "", "", None, engine_first=True, plain=True)
    own = EngineNamespace(1, "a", bytes(16), (), (BACK, FRONT))
    assert engine_namespace.is_left_to_engine(container, own, pack(address), egress=egress, virtual=False) == leaves


@pytest.mark.parametrize(
    "value",
    [
        7,
        [],
        [1, "a", b"short", [], [], [], [], 1, 1, 1, ""],
        [1, "a", bytes(16), [7], [], [], [], 1, 1, 1, ""],
        [1, "a", bytes(16), [], [["nonsense", 8, "", 0, 0, 0]], [], [], 1, 1, 1, ""],
        [1, "a", bytes(16), [], [["10.0.0.1", 99, "", 0, 0, 0]], [], [], 1, 1, 1, ""],
    ],
)
def test_a_malformed_record_of_another_host_is_ignored(tmp_path: Path, value: object) -> None:
    with closing(store.Table(str(tmp_path / "table"))) as table:
        table.records.apply("far", {(engine_namespaces.KIND, "1"): packed(value)})
        assert table.engine_namespaces.under(bytes(16)) == []


def test_records_are_found_until_they_go(tmp_path: Path) -> None:
    far = EngineNamespace(1, "db.shop", pack("100.64.1.1"), (), (FRONT._replace(routed=True),), (3,), ("db",), pod=True)
    name = engine_namespaces.KIND, "1"
    with closing(store.Table(str(tmp_path / "table"))) as table:
        table.records.apply("far", {name: packed(far.value())})
        assert (
            table.engine_namespaces.with_alias("db")
            == [table.engine_namespaces.at(pack(FRONT.address), None)]
            == [far._replace(host="far")]
        )
        table.records.apply("far", {name: None})
        assert table.engine_namespaces.with_alias("db") == table.engine_namespaces.under(far.vip) == []


def test_on_the_hosts_network_a_key_is_refused_and_not_dropped() -> None:
    config = {"process": {}}
    assert native.decide(options.decide(Facts("a")), config, on_host=True, firewalled=False) == native.Mode(native=True)
    with pytest.raises(Refusal, match="host's network"):
        native.decide(options.decide(Facts("a", {"appswitch.tag.group": "1"})), config, on_host=True, firewalled=False)


def test_a_pods_label_that_should_be_an_annotation_is_warned_of() -> None:
    [warning] = engine_tags.misplaced_labels((("k8s.label.app", "web"), ("k8s.label.appswitch.tag.group", "1")))
    assert "appswitch.tag.group has no effect" in warning
