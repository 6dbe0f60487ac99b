"""What a name means to a client when containers' names are scoped."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import dnslib
import pytest

from appswitch.dns import answers
from appswitch.model.address import pack
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Claim, Identity, Tags
from appswitch.relay.dns.views import NameViews
from appswitch.table import names
from appswitch.table.containers import name_precedence
from appswitch.table.store import Table
from support.policies import enforce, owner

Client = tuple[Identity, Container | None]
HOST: Client = Identity(None, pack("169.254.1.1"), (), 0, named=False), None
_numbers = count(1)


@pytest.fixture
def table(tmp_path: Path) -> Iterator[Table]:
    made = Table(str(tmp_path / "table"))
    yield made
    made.close()


def start(table: Table, name: str, network: str, more: Tags = (), *, pod: bool = False) -> Client:
    """A container called SERVICE.PROJECT, which is plain unless it has more tags."""
    number = next(_numbers)
    alias, _, project = name.partition(".")
    vip, places = pack(f"100.64.1.{number}"), (Attachment(f"172.18.0.{number}", 16, network),)
    tags = ((engine_tags.ACCESS, engine_tags.MEMBERS), (engine_tags.NETWORK, network), *more)
    tags += ((engine_tags.PROJECT, project),) if project and not pod else ()
    table.set_claims(vip, [Claim(name, vip, 0)])
    table.engine_namespaces.put(
        number, EngineNamespace(number, name, vip, tags, places, (), (alias,), plain=not more, pod=pod)
    )
    container = Container(
        name, "pod x" if pod else "", "", None, engine_namespace=number, engine_first=True, plain=not more
    )
    return Identity(name, vip, tags, 0), container


def meant(table: Table, name: str, client: Client) -> list[str]:
    return [found.name for found in names.matches(table, name, *client)]


def test_the_own_project_comes_first(table: Table) -> None:
    start(table, "db", "shop")
    start(table, "db.shop", "shop")
    assert meant(table, "db", start(table, "web.shop", "shop")) == ["db.shop"]
    assert meant(table, "db", HOST) == ["db"]


def test_a_short_name_works_while_it_is_unambiguous(table: Table) -> None:
    first, _ = start(table, "db.shop", "shop")
    assert names.vip_for(table, "db", *HOST) == first.vip
    start(table, "db.blog", "blog")
    assert meant(table, "db", HOST) == ["db.blog", "db.shop"]
    assert names.vip_for(table, "db", *HOST) is None


@pytest.mark.security
def test_groups_and_networks_choose_among_short_names(table: Table) -> None:
    start(table, "db.shop", "shop", (("group", "1"),))
    start(table, "db.blog", "blog")
    assert meant(table, "db", HOST) == ["db.blog"]
    assert meant(table, "db", (Identity("x", pack("10.0.0.1"), (("group", "1"),), 0), None)) == ["db.shop"]
    assert meant(table, "db", start(table, "web.wiki", "wiki")) == []


def test_a_plain_container_does_not_see_names_on_other_networks(table: Table) -> None:
    start(table, "db.shop", "back")
    client = start(table, "web.shop", "front")
    assert meant(table, "db", client) == meant(table, "db.shop", client) == []


def test_a_containers_name_is_no_service_to_a_plain_pod(table: Table) -> None:
    start(table, "redis.one.pod", "pods", pod=True)
    assert meant(table, "redis", start(table, "web.two.pod", "pods", pod=True)) == []


def test_the_virtual_ip_overrides_the_engine_for_keys_and_other_hosts(table: Table) -> None:
    client, container = start(table, "web.shop", "shop")
    assert container is not None
    db, _ = start(table, "db.shop", "shop")
    start(table, "api.shop", "shop", (("tier", "1"),))
    start(table, "far.shop", "other", (("group", "1"),))

    def overriding() -> list[str]:
        return [
            name for name in ("db", "api", "far") if name_precedence.overrides_engine(table, name, client, container)
        ]

    assert overriding() == ["api"]
    table.apply_host_claims("b", {db.vip: [Claim("db.shop", db.vip, 0, stamp=9, host="b")]})
    assert overriding() == ["db", "api"]


@pytest.mark.security
def test_a_scoped_name_stands_for_its_short_one_only_if_the_owners_allow(table: Table) -> None:
    start(table, "db.shop", "back")
    web = start(table, "web.shop", "back")
    for user, found in ((0, 1), (70, 0)):
        enforce(table, owner("name = 'db'", f"user = {user}"))
        assert [len(names.matches(table, "db", *client)) for client in (web, HOST)] == [found, found]


def asker_for(client: Client) -> Mock:
    identity, container = client
    return Mock(identity=identity, container=container, expected_names={}, aliases={})


def is_forwarded(views: NameViews, asker: Mock, name: str, query_type: str = "A") -> bool:
    query = bytes(dnslib.DNSRecord.question(name, query_type).pack())
    return isinstance(views.decide(query, asker, over_tcp=False), answers.Forward)


def test_the_queries_of_one_lookup_search_the_table_once(table: Table, monkeypatch: pytest.MonkeyPatch) -> None:
    views = NameViews(names.TableDirectory(table), table, answers.decide)
    asker = asker_for(HOST)
    searches = Mock(wraps=names.matches)
    monkeypatch.setattr(names, "matches", searches)
    assert is_forwarded(views, asker, "example.org", "A")
    assert is_forwarded(views, asker, "example.org", "AAAA")
    assert searches.call_count == 1


@pytest.mark.security
def test_an_unknown_name_is_not_forwarded_once_the_table_has_it(table: Table) -> None:
    views = NameViews(names.TableDirectory(table), table, answers.decide)
    asker = asker_for(HOST)
    assert is_forwarded(views, asker, "db")
    start(table, "db", "shop")
    assert not is_forwarded(views, asker, "db")


@pytest.mark.security
def test_a_name_is_unknown_only_to_one_program_with_its_current_tags(table: Table) -> None:
    views = NameViews(names.TableDirectory(table), table, answers.decide)
    start(table, "db.shop", "shop")
    member = asker_for(start(table, "web.shop", "shop"))
    stranger = asker_for(start(table, "web.blog", "blog"))
    assert [is_forwarded(views, asker, "db") for asker in (stranger, member, stranger)] == [True, False, True]
    stranger.identity = replace(stranger.identity, tags=member.identity.tags)
    assert not is_forwarded(views, stranger, "db")
