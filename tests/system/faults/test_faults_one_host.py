"""Each effect of `appswitch fault` on one host: an ordinary user's switch with three workers, and an internet."""

import json
import os
import signal
from contextlib import closing

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ClearFaults, ListFaults
from support import modes, upgrading
from support.policies import apply, rule
from support.program import wait_until
from system.faults.injecting import ACTOR_CODE, REFUSED, add, await_hits, check_health_command, clear, reasons
from system.grants.sandboxes import start_sandbox
from system.grants.world import CDN, GIT4, GIT6, world
from system.service.acting import start_actor

pytestmark = pytest.mark.not_in("secure", reason="has one host")


@pytest.fixture(scope="module")
def shared_host(appswitch_command):
    with world(appswitch_command, mode=modes.MODES[1]) as internet:
        internet[0].up("--workers", "3")
        yield internet[0]


@pytest.fixture
def host(shared_host):
    yield shared_host
    clear(shared_host)


@pytest.fixture(scope="module")
def db(shared_host, actor_file, python):
    with closing(start_actor(shared_host, actor_file.parent, python, "db")) as actor:
        actor(f"{ACTOR_CODE}\naccepted = serve(80); serve(81)")
        shared_host.wait_service("db", count=4)
        yield actor


@pytest.fixture(scope="module")
def web(shared_host, db, actor_file, python):
    with closing(
        start_actor(shared_host, actor_file.parent, python, "web", options=["--link=store=db", "--transport=unix"])
    ) as actor:
        actor(f"{ACTOR_CODE}\nDB = gethostbyname('db')")
        yield actor


def ipv6_of_db(host):
    vip = host.services("db")[0]["vip"]
    return f"fd61:7070:7377:6974:6368::{vip}"


def test_the_command_adds_lists_and_clears(host, web):
    assert web("[attempt('db', 80) for _ in range(5)]") == ["ok"] * 5  # now the route is cached
    before = host.ask("status")["counters"]
    text = host.cli("fault", "add", "--from", "web", "--to", "DB:80", "--refuse", "--first", "2", "--for", "5m")
    assert "is in force for 5m: refuse (first 2) from web to db:80." in text
    assert web("[attempt('db', port) for port in (81, 80, 80, 80)]") == ["ok", REFUSED, REFUSED, "ok"]
    [row] = (status := host.ask("status"))["injected_faults"]
    assert (row["hits"], row["state"]) == (2, "spent")
    assert [status["counters"][name] - before[name] for name in ("injected_faults", "refused")] == [2, 0]
    assert reasons(host, "web")[-2:] == [("refused", f"injected fault {row['id']}: refuse")] * 2
    assert "refuse (first 2) from web to db:80; 2 hits" in host.cli("status")
    assert f"{row['id']} web db:80 refuse (first 2) 2 spent in " in " ".join(host.cli("fault", "list").split())
    assert f"Fault {row['id']} has ended after 2 hits" in host.cli("fault", "clear")
    assert host.request(ClearFaults(ids=[row["id"]]))[0]["hits"] == 2
    assert host.ask("status")["injected_faults"] == []


@pytest.mark.slow
def test_first_is_exact_across_workers_and_generators(host, db, program_on):
    options = ["--transport=unix", "--transport=tcp", "--generator=ptrace"]
    clients = [program_on(host, f"client{index}", option) for index, option in enumerate(options)]
    add(host, "db", first=100)
    for client in clients:
        client.begin("[attempt('db', 80) for _ in range(60)]")
    results = [result for client in clients for result in client.end()]
    assert (results.count(REFUSED), results.count("ok"), clear(host)) == (100, 80, [100])
    add(host, "db", "hang", client="client2")
    assert clients[2]("sock, code = begin_call(gethostbyname('db'), 80); 0") is None
    assert (clients[2]("code, is_silent(sock)"), clients[0]("attempt('db', 80)")) == (["EINPROGRESS", True], "ok")
    assert (clear(host), clients[2]("finish(sock)")) == ([1], "ok")


@pytest.mark.slow
@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_a_health_command_meets_no_fault(host, program_on, generator):
    check_health_command(host, program_on, f"--generator={generator}")


@pytest.mark.slow
@pytest.mark.parametrize(("served", "other"), [("127.0.0.1", "::1"), ("::1", "127.0.0.1")])
def test_no_hit_is_spent_on_the_family_without_a_listener(host, program_on, served, other):
    server = program_on(host, "families")
    client = program_on(host, "families")
    server(f"listen(8000, {other!r}).close(); accepted = serve(8000, {served!r})")
    wait_until(lambda: any(row["protocol"] == "udp" for row in host.services("families")), lambda: "the UDP port")
    for code in ("attempt({!r}, 8000)", "round_trip(conversation({!r}, 8000))"):
        add(host, "localhost:8000", first=1)
        assert [client(code.format(address)) for address in (other, served, served)] == [REFUSED, REFUSED, "ok"]
        assert clear(host) == [1]
    add(host, "localhost:8001", first=1)
    assert (client(f"attempt({other!r}, 8001)"), clear(host)) == (REFUSED, [1]), "neither family has a listener"


@pytest.mark.slow
def test_no_hit_is_spent_on_the_ipv6_address_of_an_ipv4_server(host, web, program_on):
    program_on(host, "four")("accepted = serve(80, '0.0.0.0')")
    add(host, "four", first=1)
    web("four = gethostbyname('four'); six = 'fd61:7070:7377:6974:6368::' + four")
    assert web("[attempt(address, 80) for address in (six, four, four)]") == [REFUSED, REFUSED, "ok"]


@pytest.mark.extended
def test_rate_takes_a_share_and_counts_it(host, web):
    web("attempt(DB, 80), lookup('db'), round_trip(conversation(DB, 80))")
    for effect, code, failure in [
        ("refuse", "attempt(DB, 80)", REFUSED),
        ("refuse", "round_trip(conversation(DB, 80))", REFUSED),
        ("dns-fail", "lookup('db')", "EAI_AGAIN"),
    ]:
        add(host, "db", effect, rate=0.5)
        results = web(f"[{code} for _ in range(60)]")
        assert set(results[25:]) == {"ok", failure}, code  # no cache has taken over after the first success
        assert clear(host) == [results.count(failure)]


@pytest.mark.slow
def test_the_core_takes_over_again_when_a_fault_has_expired(host, web):
    def calls_in_python():
        counters = host.ask("status")["counters"]
        return counters["traps"] - counters["core_calls"]

    added = add(host, "db", seconds=0.3)
    wait_until(lambda: web("attempt(DB, 80)") == "ok", host.describe)
    assert host.request(ListFaults(ended=True))[-1]["state"] == "expired"
    assert host.request(ClearFaults(ids=[added["id"]]))[0]["state"] == "expired"
    add(host, "db:81")
    before = calls_in_python()
    web("[attempt(DB, 80) for _ in range(100)]")
    assert calls_in_python() - before < 50 or not host.ask("status")["core"]["compiled"]


@pytest.mark.slow
def test_a_hang_is_a_connect_in_progress(host, db, web):
    accepted = db("len(accepted)")
    fault = add(host, "db:80", "hang")
    web(f"(four, code), (six, _), (closed, _) = [begin_call(to, 80) for to in (DB, {ipv6_of_db(host)!r}, DB)]")
    assert web("code, is_silent(four), is_silent(six), pending_error(four)") == ["EINPROGRESS", True, True, None]
    assert web("errno.errorcode[four.connect_ex((DB, 80))]") == "EALREADY"
    assert web("connect_with_send_timeout((DB, 80)), connect_until_signal((DB, 80))") == ["EINPROGRESS", "ETIME"]
    web("results = []; waiter = threading.Thread(target=lambda: results.append(attempt(DB, 80))); waiter.start()")
    await_hits(host, 6)
    assert web("attempt(DB, 81), results, closed.close()") == ["ok", [], None]
    assert (db("len(accepted)"), clear(host)) == (accepted, [6])
    assert web("finish(four), finish(six), waiter.join(), results") == ["ok", "ok", None, ["ok"]]
    assert db("len(accepted)") == accepted + 3  # none of those that gave up
    assert web("story(four)")[::-1] in db(
        "[[[a.replace('::ffff:', ''), p] for a, p in story(s)] for s in accepted[-3:]]"
    )
    assert reasons(host, "web")[-1] == ("failed", f"injected fault {fault['id']}: hang")


@pytest.mark.slow
def test_a_hang_ends_with_its_fault_and_a_delay_before_it(host, web):
    add(host, "db", "hang", seconds=0.3)
    assert web("attempt(DB, 80)") == "ok"
    web("own = serve(90)")
    for to, target in [("db", "DB, 80"), ("localhost:90", "'::1', 90"), ("git.test", "'git.test', 7")]:
        fault = add(host, to, "delay", delay=0.2)
        result, seconds = web(f"timed(lambda: attempt({target}))")
        assert (result, seconds >= 0.2, clear(host)) == ("ok", True, [1]), to
        assert reasons(host, "web")[-1] == ("allowed", f"injected fault {fault['id']}: delay 0.2s")
    add(host, "db", "delay", delay=0.05)
    assert web("attempt(DB, 82), finish(begin_call(DB, 82)[0])") == [REFUSED, REFUSED]


@pytest.mark.slow
def test_both_sides_of_a_delayed_connection_have_the_options_of_their_family(host, db, web):
    """Java and OpenSSH use the traffic class, and Java has IPv6 sockets for IPv4 too."""
    traffic_class = "outcome_of(lambda: {}.getsockopt(IPPROTO_IPV6, IPV6_TCLASS))"
    add(host, "db", "delay", delay=0.001)
    for address, expected in [(repr(ipv6_of_db(host)), 0), ("'::ffff:' + DB", 0), ("DB", "ENOTSUP")]:
        web(f"sock = call({address}, 80); round_trip(sock)")
        assert (web(traffic_class.format("sock")), db(traffic_class.format("accepted[-1]"))) == (expected, 0), address
    assert clear(host) == [3]


@pytest.mark.slow
def test_a_fault_behind_an_older_one_gets_a_warning(host, web):
    for to, fields in [("db", {"first": 1}), ("db", {"rate": 0.5}), ("db", {"client": "web"}), ("db:81", {})]:
        assert add(host, to, **fields)["warnings"] == []
    older = add(host, "db", "delay", delay=1)
    [warning] = add(host, "db:80", "hang")["warnings"]
    assert warning.startswith(f"fault {older['id']} is older")


@pytest.mark.slow
def test_a_suspended_connect_meets_the_next_fault_when_its_own_ends(host, web):
    older = [add(host, "db", "delay", delay=60), add(host, "db", "hang")]
    add(host, "db:80", "hang")
    web("sock, _ = begin_call(DB, 80)")
    for fault in older:
        assert host.request(ClearFaults(ids=[fault["id"]]))[0]["hits"] == 1
        await_hits(host, 1)
    assert (web("is_silent(sock)"), clear(host), web("finish(sock)")) == (True, [1], "ok")


@pytest.mark.slow
def test_a_refusal_reaches_a_non_blocking_client_by_poll(host, web):
    assert add(host, "store")["warnings"] == []  # an alias
    for address in ("DB", repr(ipv6_of_db(host))):
        web(f"sock, code = begin_call({address}, 80)")
        assert web("code, finish(sock)") == ["EINPROGRESS", REFUSED]


@pytest.mark.slow
def test_outside_names_and_addresses(host, web, program_on):
    assert web(f"[attempt(to, 7) for to in ('www.site.test', {CDN!r}, {CDN!r}, {GIT4!r}, {GIT4!r})]") == ["ok"] * 5
    add(host, "*.site.test:7")
    assert web(f"attempt({CDN!r}, 7), attempt({CDN!r}, 8)") == [REFUSED, "ok"]  # resolved before the fault
    assert web(f"round_trip(conversation({CDN!r}, 7))") == REFUSED
    add(host, "git.test")
    late = program_on(host, "late")
    assert late(f"[attempt({GIT4!r}, 7) for _ in range(3)]") == ["ok"] * 3
    assert late(f"lookup('git.test'), attempt({GIT4!r}, 7), attempt({GIT6!r}, 7)") == ["ok", REFUSED, REFUSED]
    assert clear(host) == [2, 2]
    add(host, "192.0.2.0/24:8")
    add(host, f"[{GIT6}]:7")
    results = late(f"[attempt(to, port) for to in ({GIT4!r}, {GIT6!r}) for port in (7, 8)]")
    assert results == ["ok", REFUSED, REFUSED, "ok"]


@pytest.mark.slow
def test_datagrams_are_refused_or_dropped_in_open_conversations_too(host, web):
    web(f"socks = [conversation(*to) for to in [(DB, 80), ({ipv6_of_db(host)!r}, 80), ({GIT4!r}, 7), (DB, 81)]]")
    assert web("[round_trip(sock) for sock in socks]") == ["ok"] * 4
    add(host, "db:80")
    add(host, GIT4, "hang", first=2)
    assert web("[round_trip(socks[index]) for index in (0, 1, 3)]") == [REFUSED, REFUSED, "ok"]
    assert web("datagram(socks[2]), datagram(socks[2]), round_trip(socks[2])") == ["lost", "lost", "ok"]
    assert (clear(host), web("[round_trip(sock) for sock in socks]")) == ([2, 2], ["ok"] * 4)


@pytest.mark.extended
def test_a_failed_lookup_is_one_hit(host, web):
    for name in ("db", "store", "git.test", "wiki"):  # the last is found in the host's search domain
        assert web(f"lookup({name!r}), lookup({name!r})") == ["ok", "ok"]
        fault = add(host, name, "dns-fail", first=2)
        assert web(f"[lookup(name) for name in ['web', *[{name!r}] * 3]]") == ["ok", "EAI_AGAIN", "EAI_AGAIN", "ok"]
        assert clear(host) == [2]
        assert reasons(host, "web")[-1] == ("failed", f"injected fault {fault['id']}: dns-fail")
    add(host, "db", "dns-fail")
    assert web("dns_over_tcp('db'), attempt(DB, 80)") == [2, "ok"]


@pytest.mark.slow
@pytest.mark.security
def test_cut_closes_only_the_selected_connections(host, web, program_on):
    by_tcp = program_on(host, "other", "--transport=tcp")
    for client in (web, by_tcp):
        client("socks = [call('db', 81), call('db', 81), call('git.test', 8), call('git.test', 7)]")
    used = "[round_trip(sock) for sock in socks]"
    assert add(host, "db:81", None, client="other", cut=True, first=1)["hits"] == 1
    assert (sorted(by_tcp(used)), web(used)) == (["ECONNRESET", "ok", "ok", "ok"], ["ok"] * 4)
    assert host.request(ListFaults()) == []
    fault = add(host, "git.test:8", cut=True, first=1)
    assert (fault["hits"], fault["warnings"]) == (2, [])
    assert web("attempt('git.test', 8), attempt('git.test', 8)") == [REFUSED, "ok"]
    assert "Cut 2 connections to db:81." in host.cli("fault", "add", "--from=web", "--to=db:81", "--cut")
    assert web(used) == ["EPIPE", "EPIPE", "ECONNRESET", "ok"]
    assert reasons(host, "other")[-1] == ("failed", f"injected fault {fault['id']}: cut")


@pytest.mark.extended
def test_a_part_is_selected_over_localhost_and_other_copies_are_not(host, program_on):
    parts = {}
    for label in ("shop/db", "shop/api", "copy/db", "copy/api"):
        parts[label] = program_on(host, label.partition("/")[0], tags=[f"app.part={label}"])
        if label.endswith("db"):
            parts[label]("serve(80)")
    host.wait_service("shop", count=2)
    assert "did you mean shop/api?" in add(host, "shop/apo")["warnings"][0]
    add(host, "shop/db")
    results = {label: part("attempt('127.0.0.1', 80)") for label, part in parts.items()}
    assert results == dict.fromkeys(parts, "ok") | {"shop/api": REFUSED}
    assert parts["shop/api"]("round_trip(conversation('127.0.0.1', 80))") == REFUSED
    assert parts["copy/api"]("attempt('shop', 80)") == REFUSED


@pytest.mark.security
@pytest.mark.slow
def test_a_fault_opens_nothing(host, web, program_on, python):
    listed = program_on(host, "listed", f"--egress-allow={GIT4}:7")
    add(host, GIT4, "delay", delay=0.01)
    assert listed(f"attempt({GIT4!r}, 7), attempt({GIT4!r}, 8)") == ["ok", "EACCES"]
    add(host, GIT4, "hang")
    assert listed(f"round_trip(conversation({GIT4!r}, 8))") == "EHOSTUNREACH"
    add(host, "git.test", "dns-fail")
    assert listed("lookup('git.test')") not in ("ok", "EAI_AGAIN")
    assert clear(host) == [1, 0, 0]
    with closing(start_sandbox(host, python, "agent", ["--egress-allow=db:80"])) as sandbox:
        sandbox(ACTOR_CODE)
        add(host, "db", "delay", delay=0.01)
        assert (sandbox("attempt('db', 80), attempt('db', 81)"), clear(host)) == (["ok", "EACCES"], [1])
    add(host, "db", "hang")
    web("sock, _ = begin_call(DB, 80)")
    apply(host, rule("deny", "name = 'web'", "name = 'db'"))
    try:
        assert (web("attempt(DB, 80)"), clear(host), web("finish(sock)")) == ("EACCES", [1], "EACCES")
    finally:
        apply(host, "default = 'group'")


@pytest.mark.slow
@pytest.mark.security
def test_a_program_with_an_allow_list_may_only_list(host):
    command = host.command_line([])[0]
    script = f"{command} fault list -o json && {command} fault add --to db --refuse"
    result = host.check(["sh", "-c", script], options=["--egress-allow=none"], status=1)
    assert json.loads(result.stdout) == []
    assert "may only read from the switch" in result.stderr


@pytest.mark.slow
def test_the_command_says_where_a_fault_cannot_hold(host, program_on):
    program_on(host, "site", "--open=8080")("sock = udp(8080)")
    host.wait_service("site")
    host.hosts_file.write_text(f"127.0.0.1 localhost\n{GIT4} pinned.test\n")
    assert "pinned.test is in /etc/hosts" in add(host, "pinned.test", "dns-fail")["warnings"][0]
    assert "its own UDP port" in add(host, "localhost:8080")["warnings"][0]
    assert "links" in host.control("fault", "add", "--from=site", "--to=site", "--hang", status=0).stderr


@pytest.mark.slow
def test_invalid_faults_are_refused(host):
    for fields, message in [
        ({"to": "http://db/"}, "--to cannot take"),
        ({"to": "db", "seconds": 10**6}, "up to 24h"),
        ({"to": "db", "client": "a b"}, "--from cannot take"),
    ]:
        with pytest.raises(SwitchError, match=message):
            add(host, **fields)
    with pytest.raises(SwitchError, match="there is no fault 99999"):
        host.request(ClearFaults(ids=[99999]))


@pytest.mark.extended
def test_a_wait_in_the_background_survives_a_crash_and_then_meets_a_fault(host, program_on):
    client = program_on(host, "early", "--wait-for=late", "--wait-in-background", "--egress-allow=none")
    add(host, "late", first=1)
    client("socks = [begin_call(gethostbyname('late'), 80)[0] for _ in range(2)]")
    for process in host.ask("status")["processes"]:
        if process["role"].startswith("worker"):
            os.kill(process["pid"], signal.SIGKILL)
    assert client("attempt('127.0.0.1', 1), all(map(is_silent, socks))") == [REFUSED, True]
    program_on(host, "late")("accepted = serve(80)")
    assert (client("sorted(map(finish, socks))"), clear(host)) == ([REFUSED, "ok"], [1])


@pytest.mark.slow
@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_connect_that_a_signal_restarts_is_one_hit(host, db, program_on, is_blocking):
    client = program_on(host, "ticking", "--restart-calls=always")
    client("import signal; DB = gethostbyname('db'); signal.signal(signal.SIGALRM, lambda *_: None)")
    add(host, "db:81")
    client("signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)")
    once = "attempt(DB, 81)" if is_blocking else "finish(begin_call(DB, 81)[0])"
    assert client(f"list({{{once} for _ in range(300)}})") == [REFUSED]
    assert clear(host) == [300]


@pytest.mark.extended
def test_faults_and_hanging_connects_survive_crashes_and_an_upgrade(host, web, public):
    add(host, "db:80", "hang", first=2)
    add(host, "db:81", first=3)
    web("sock, _ = begin_call(DB, 80)")
    web("results = []; waiter = threading.Thread(target=lambda: results.append(attempt(DB, 80))); waiter.start()")
    await_hits(host, 2)
    for process in host.ask("status")["processes"]:
        if process["role"].startswith("worker"):
            os.kill(process["pid"], signal.SIGKILL)
    assert web("attempt(DB, 81), is_silent(sock), results") == [REFUSED, True, []]
    assert upgrading.up(host, upgrading.install(public / "faults-upgrade", "9.0.0")).returncode == 0
    assert web("attempt(DB, 81), round_trip(conversation(DB, 81)), is_silent(sock)") == [REFUSED, REFUSED, True]
    assert (web("results"), clear(host)) == ([], [2, 3])
    assert web("finish(sock), waiter.join(), results") == ["ok", None, ["ok"]]
