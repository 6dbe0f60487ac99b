"""The policy that is suggested for given flows."""

from itertools import product
from random import Random

import pytest

from appswitch.cli.commands.policy.observed import coverage_gaps, passed_flows, seen_in_connections, seen_in_flow
from appswitch.control.requests import ListFlows
from appswitch.model.address import pack
from appswitch.model.identity import check_tags
from appswitch.model.policy.document import review
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.document.suggest import FlowEnd, ObservedFlow, suggest
from appswitch.model.policy.document.values import PROTOCOLS
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import decide
from appswitch.model.telemetry.flow import VERDICTS, matches
from appswitch.switch.queries.view import iso


def program(name, ip="10.0.0.1", *tags):
    return Party(name, pack(ip), check_tags(tags), 0, "root", "one")


def seen(client, server, port=80, protocol="tcp", verdict="allowed"):
    return ObservedFlow(
        FlowEnd(client.label, client.outside), FlowEnd(server.label, server.outside), port, protocol, verdict
    )


def judge(flows, programs=(), gaps=()):
    """Return the suggestion, which must pass its own tests, and a function that asks it."""
    found = suggest(flows, programs, "title", gaps)
    document = read(found.text)
    assert (document.default, document.warnings, list(review.failed_tests(document))) == ("deny", [], [])
    assert len(document.tests) >= len(document.rules)
    policy = document.policy("it")
    return found, lambda a, b, port=80, protocol="tcp": decide(policy, a, b, port, PROTOCOLS[protocol]).allowed


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_flows_that_passed_are_allowed(seed):
    random = Random(seed)
    programs = [program(name, f"10.0.0.{n // 2}") for n, name in enumerate(["web", "db", "db.shop", "stranger-1"])]
    programs += [program("", "10.1.0.1"), program("", "fd00::1")]
    parties = programs + [outsider(pack(ip)) for ip in ("192.0.2.1", "10.1.0.1", "2001:db8::1")]
    questions = [
        each
        for each in product(parties, parties, (1, 80, 81, 65535), PROTOCOLS)
        if each[0] != each[1] and not (each[0].outside and each[1].outside)
    ]
    verdicts = {each: random.choice(VERDICTS) for each in random.sample(questions, random.randrange(200))}
    flows = [seen(*each, verdict) for each, verdict in verdicts.items()] + [seen(*programs[:2], 0)]
    found, allows = judge(flows, random.sample(programs, 3))
    for each in questions:
        assert allows(*each) == (verdicts.get(each) in ("allowed", "audit")), each
    assert "port 0" not in found.text


def test_programs_without_a_name_are_never_selected_by_address():
    db, bare, tagged = program("db"), program("", "169.254.1.1"), program("", "169.254.1.2", 'a="\\😀#', "b=*")
    found, allows = judge([seen(bare, db), seen(tagged, db, 81)], [bare, tagged])
    assert allows(tagged._replace(address=pack("169.254.9.9")), db, 81)
    assert not any((allows(bare, db), allows(tagged, db), allows(bare, db, 81)))
    assert "#   169.254.1.1 -> db port 80/tcp" in found.text
    assert "Widened" in found.text
    assert "without a name" in found.warnings[0]


def test_pods_are_selected_across_rollouts():
    def pod(name, app):
        return program(f"{name}.shop.pod", "10.0.0.2", "k8s.namespace=shop", f"k8s.label.app={app}")

    old, now, new = (pod(f"web-{suffix}", "web") for suffix in ("5d9c7b6f4-x2x7k", "6f7d8c9b5-bcdfg", "77777777-zzzzz"))
    db = program("db")
    for running in ([old], [now], []):
        found, allows = judge([seen(old, db)], running)
        assert (allows(new, db), allows(pod("cart-5d9c7b6f4-x2x7k", "cart"), db)) == (True, False)
        assert ("k8s.label.app=web" in found.text) == bool(running)


def test_names_cannot_inject_rules_or_control_characters():
    odd = 'x"\n[[rule]]\naction = "allow"\x1b\ud800'
    found, _ = judge([seen(program(name), program("db")) for name in (odd, "*")], gaps=[odd])
    assert read(found.text).rules == []
    assert found.text.replace("\n", "").isprintable()


def test_widened_rules_get_a_warning():
    web, db = program("web"), program("db")
    flows = [seen(outsider(pack(f"192.0.2.{n}")), web) for n in range(33)]
    found, allows = judge([*flows, seen(web, db), seen(web, db, verdict="denied")])
    assert (allows(outsider(pack("192.0.2.99")), web), allows(db, web)) == (True, False)
    assert ["both allowed and denied" in found.warnings[0], "open to all" in found.warnings[1]] == [True, True]


def row(client, service, port=80, **more):
    found = {"time": iso(0), "client": client, "program": 1, "client_host": "one", "service": service, "port": port}
    found |= {"destination": "10.0.0.1", "protocol": "tcp", "instance": None, "host": None, "transport": "unix"}
    return found | {"verdict": "allowed"} | more


def test_a_busy_pair_hides_no_other():
    rows = [row("cron", "db"), row("web", "db", 81), row("gone", "mail"), *[row("web", "db")] * 9]

    def ask(request):
        found = [one for one in rows if matches(request.client, one["client"])]
        found = [one for one in found if matches(request.service, f"{one['service']}:{one['port']}")]
        return {"flows": found[-request.limit :], "warnings": ["overwritten"]}

    found, gaps = passed_flows(ask, ListFlows(limit=5), ["cron"], ["db:80", "db:81", "mail:80"])
    assert set(map(seen_in_flow, found)) == set(map(seen_in_flow, rows))
    assert (gaps[0], "more flows" in gaps[1]) == ("overwritten", True)


def test_hosts_that_came_late_or_left_are_named():
    states = {"one": ("alive", 90), "old": ("alive", 0), "new": ("alive", 90), "gone": ("left", 90)}
    members = [{"name": name, "own": name == "one", "state": s, "since": iso(t)} for name, (s, t) in states.items()]
    late, left = coverage_gaps(10, members, [], 50, 100)
    assert late.startswith("each of the hosts new, one has been up for only 10 s")
    assert left.startswith("host gone is down")
    assert list(coverage_gaps(60, [], [], 50, 100)) == []


def test_loopback_connections_stay_within_their_virtual_ip():
    def end(name, side):
        ends = ["127.0.0.1:40000", "127.0.0.1:80"][:: 1 if side == "client" else -1]
        return {"name": name, "local": ends[0], "peer": ends[1], "side": side, "transport": "unix"}

    app, sidecar, other = program("app"), program("sidecar"), program("other", "10.0.0.2")
    ends = [end("app", "client"), end("sidecar", "server"), end("other", "server"), None]
    assert list(seen_in_connections(ends, [app, sidecar, other], [])) == [seen(app, sidecar)]
