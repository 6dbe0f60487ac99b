"""An application's parts under real switches, started as the runner starts them."""

from contextlib import closing

import pytest

from appswitch.client import Client
from support import modes
from support.hosts import Hosts
from support.policies import ALLOWED, DENIED, apply, rule
from support.program import wait_until
from support.released import Versions, use
from system.hosts.conftest import actor_file, actor_on, hosts
from system.service.acting import source, start_actor

__all__ = ["actor_file", "actor_on", "hosts"]

PORTS = {"shop/api": 81, "shop/db": 82, "shop/web": 83, "shop/cache": 84, "pay.shop/api": 85, "shop/mail": 86}


def tags_of(label, *needs):
    return [f"app.part={label}", "app.file=1a2b3c4d5e6f", "app.managed=true", *(f"app.needs={one}" for one in needs)]


@pytest.fixture(scope="module")
def pair(appswitch_command):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(2, appswitch_command)) as lab:
        lab.up("--workers", "3")
        yield lab


@pytest.fixture(scope="module")
def parts(pair, actor_file, python):
    """Each serves its port over TCP and UDP. `shop/api` and `shop/db` are strict; the last three are on host two."""
    one, two = pair
    needs = {"shop/api": ["db", "cache", "pay.shop/*"], "shop/db": ["db"]}
    started = {}
    for label, port in PORTS.items():
        tags = [*tags_of(label, *needs.get(label, ())), "tier=x"]
        host, name = one if port < 84 else two, label.partition("/")[0]
        started[label] = start_actor(host, actor_file.parent, python, name, tags=tags)
    for label, actor in started.items():
        actor(source("udp"))
        actor(f"greet(listen({PORTS[label]}), 'hello'); u = udp({PORTS[label]}); echo(u)")
    pair.await_same_tables(lambda rows: len(rows) == 2 * len(PORTS))
    yield started
    for actor in started.values():
        actor.close()


def tcp(client, host, port):
    return client(f"outcome_of(lambda: read_all(call('{host}', {port})))")


def outcome(client, host, label):
    """By TCP and by UDP."""
    return tcp(client, host, PORTS[label]), client(f"ask('{host}', {PORTS[label]})")


@pytest.mark.slow
@pytest.mark.security
@pytest.mark.also_secure
def test_a_strict_part_reaches_only_its_needs_whatever_the_policy_allows(pair, parts):
    api, db, web = parts["shop/api"], parts["shop/db"], parts["shop/web"]
    for policy in (None, rule("allow")):
        if policy:
            apply(pair[0], policy, "--cut")
        for host in ("127.0.0.1", "shop"):
            assert [outcome(api, host, label) for label in ("shop/api", "shop/db")] == [ALLOWED] * 2
            assert outcome(web, host, "shop/api") == ALLOWED
            assert [outcome(api, host, "shop/web"), outcome(db, host, "shop/api")] == [DENIED] * 2
            assert [tcp(api, host, port) for port in (84, 86)] == ["hello", "EACCES"]
        assert outcome(api, "pay.shop", "pay.shop/api") == ALLOWED
        assert outcome(db, "pay.shop", "pay.shop/api") == DENIED


@pytest.mark.slow
def test_the_servers_host_checks_needs_too(pair, parts):
    """The client's host has no row for a port that the kernel chose, so it cannot judge."""
    parts["pay.shop/api"]("v = udp(); v.sendto(b'', ('127.0.0.1', 85)); echo(v)")
    port = parts["pay.shop/api"]("v.getsockname()[1]")
    assert [parts[label](f"ask('pay.shop', {port})") for label in ("shop/api", "shop/db")] == [ALLOWED[1], DENIED[1]]
    rules = [row["rule"] for row in pair[1].ask("denials")]
    assert "shop/db is strict, and pay.shop/api is not in its needs or calls" in rules


@pytest.mark.slow
@pytest.mark.security
def test_another_folder_cannot_join_and_tag_cannot_change_an_application(pair, parts):
    one = pair[0]
    assert "appswitch app up --as NAME" in one.check(["true"], name="shop", tags=["app.file=other"]).stderr
    for change in ("app.needs-", "app.part=shop/x", "app.file=other", "app.managed-"):
        assert "comes from the application's file" in one.control("tag", "shop", change, status=1).stderr


def column(host, title, *words):
    """The cells of a table's column, which must come before any cell with a space."""
    header, *lines = host.cli(*words).splitlines()
    return {line[header.index(title) :].split()[0] for line in lines}


def test_listings_name_parts(pair, parts):
    one, local = pair[0], {"shop/api", "shop/db", "shop/web"}
    assert column(one, "NAME", "ps", "--filter", "name=shop", "--filter", "tag=app.managed=true") == local
    assert column(one, "TAGS", "ps") == column(one, "TAGS", "services") == {"tier=x"}
    assert column(one, "NAME", "ps", "--port", "82") == {"shop/db"}
    assert column(one, "NAME", "services") == set(PORTS)
    [row] = one.cli("ps", "--filter", "name=shop/db", "-o", "json")
    assert (row["name"], row["part"], "app.part=shop/db" in row["tags"]) == ("shop", "db", True)

    client = Client(one.run_dir)
    assert {row["part"] for row in client.services(name="shop")} == {"api", "db", "web", "cache", "mail"}
    assert {(row["name"], row["part"]) for row in client.services(name="shop/mail")} == {("shop", "mail")}
    events = client.events(name="shop", all_hosts=False)
    assert {(row["kind"], row["name"]) for row in events} >= {("program", "shop/db"), ("service", "shop/db")}
    assert {row["name"] for row in client.events(name="shop/db")} == {"shop/db"}
    found = client.inspect("shop/db")
    assert {row["part"] for row in (found, *found["programs"], *found["services"])} == {"db"}
    assert len(client.inspect("shop")["programs"]) == 3
    assert client.resolve("shop:83", client="shop/api")["ports"][0]["decision"] == "denied"
    assert client.resolve("shop:83", client="shop/web")["ports"][0]["decision"] == "allowed"
    assert "shop/api → shop/web:83" in one.control("policy", "test", "shop/api", "shop/web:83", status=1).stdout

    for words in (["inspect"], ["stop"], ["resolve", "shop", "--as"], ["policy", "test", "shop/wbe", "shop:81"]):
        said = one.control(*words, *["shop/wbe"] * ("policy" not in words), status=1).stderr
        assert "did you mean" in said
        assert "shop/web" in said


@pytest.mark.extended
def test_flows_denials_and_open_connections_name_parts(pair, parts):
    api, db, client = parts["shop/api"], parts["shop/db"], Client(pair[0].run_dir)
    outcome(api, "127.0.0.1", "shop/db"), outcome(db, "127.0.0.1", "shop/web")
    for protocol in ("tcp", "udp"):
        flows = [row for row in client.flows(client="shop", service="shop") if row["protocol"] == protocol]
        seen = {(row["client"], row["service"], row["verdict"]) for row in flows}
        assert seen >= {("shop/api", "shop/db", "allowed"), ("shop/db", "shop/web", "denied")}
    assert {row["service"] for row in client.flows(service="shop/db") + client.flows(service="shop:82")} == {"shop/db"}
    assert "shop/web" in column(pair[0], "SERVICE", "denials", "--filter", "client=shop")
    assert client.inspect("shop/web")["denials"]

    # One server has closed its listener, and the other is on another host.
    db("l = listen(90)"), parts["shop/cache"]("l = listen(91)")
    pair[0].wait_service("shop", 91)
    api("held = [call('127.0.0.1', port) for port in (90, 91)]")
    db("s = take(l); l.close()")
    wait_until(lambda: not pair[0].services("shop", 90), lambda: "the listener to go")
    header, *lines = [line.split() for line in pair[0].cli("ps", "--connections").splitlines()]
    links = {("shop/api", "shop/db"), ("shop/api", "shop/cache")}
    assert {(line[1], line[header.index("PEER_NAME")]) for line in lines} >= {*links, ("shop/db", "shop/api")}
    traffic = client.traffic()
    assert {(row["client"], row["service"]) for row in traffic["links"] if row["open"]} == links
    assert {row["name"] for row in traffic["services"] if row["instances"]} == set(PORTS)

    assert "0 TCP connections cut" in apply(pair[0], rule("allow"), "--cut").stdout


@pytest.mark.slow
@pytest.mark.security
def test_a_suggested_policy_allows_only_the_parts_that_were_seen(pair, parts):
    one, web = pair[0], parts["shop/web"]
    assert outcome(web, "127.0.0.1", "shop/api") == ALLOWED
    text = one.cli("policy", "suggest")
    assert 'from = { name = "shop", tag = "app.part=shop/web" }' in text
    apply(one, text)
    try:
        assert [outcome(web, "127.0.0.1", label) for label in ("shop/api", "shop/db")] == [ALLOWED, DENIED]
    finally:
        apply(one, "default = 'group'")


@pytest.mark.slow
def test_tag_takes_a_part_of_another_host(pair, parts):
    assert column(pair[0], "NAME", "tag", "shop/mail", "tier=x", "--all-hosts") == {"shop/mail"}


@pytest.mark.slow
@pytest.mark.security
def test_health_checks_pass_strict_and_send_a_valid_host(pair, actor_on):
    checked = actor_on(pair[0], "site", tags=tags_of("site/api", "db"), options=["--health", "http:/"])
    checked("s, _ = take(l := listen(80))")
    assert "\r\nHost: site\r\n" in checked("s.recv(999).decode()").replace(":80", "")


@pytest.mark.extended
def test_commands_take_a_part_on_all_hosts_also_of_the_previous_release(hosts, actor_on, appswitch_command, public):
    new, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up()
    for actor in [actor_on(host, "shop", tags=tags_of(label)) for host in lab for label in ("shop/api", "shop/db")]:
        actor("0")

    def changed(*words):
        return [(row["name"], row["part"], row["state"]) for row in new.cli(*words, "-o", "json")]

    assert changed("drain", "shop/api") == [("shop", "api", "draining")] * 2
    assert changed("undrain", "shop/api", "--host", ".") == [("shop", "api", "up")]
    assert changed("stop", "shop/api") == [("shop", "api", "ended")] * 2
    for host in lab:
        assert ["app.part=shop/db" in row["tags"] for row in host.ask("ps")] == [True]
