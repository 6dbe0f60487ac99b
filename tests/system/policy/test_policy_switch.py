"""Policy on one host, with real programs."""

import os
import pwd
import signal
from pathlib import Path

import pytest

from support import modes
from support.policies import ALLOWED, DENIED, SERVE, apply, outcome, rule
from support.program import wait_until
from system.policy.fixtures import DENY, OWN, ROOT, SHARED, only


@only(OWN)
@pytest.mark.not_in("owners", reason="counts the versions of the policy")
def test_from_apply_to_rollback(switch, udp_on):
    db, web = udp_on(switch, "db", tags=["tier=db"]), udp_on(switch, "web")
    sidecar = udp_on(switch, "db", tags=["tier=log"])
    db(SERVE)
    assert outcome(web, "db") == outcome(sidecar, "127.0.0.1") == ALLOWED

    text = DENY + rule("deny", "name = 'w*'", "tag = 'tier=db', port = 80") + rule("allow", "name = 'absent'")
    refused = apply(switch, text + "[[test]]\nto.port = 1\nexpect = 'allow'", status=1)
    assert "p.toml:10:1: this test expects allow" in refused.stderr
    assert outcome(web, "db") == ALLOWED
    said = apply(switch, text)
    assert {"web → db:80: allowed → denied", "web → (outside): allowed → denied"} <= set(said.stdout.splitlines())
    assert "p.toml:7:1: this selector matches no program" in said.stderr
    assert outcome(web, "db") == outcome(sidecar, "127.0.0.1") == DENIED
    assert outcome(db, "127.0.0.1") == ALLOWED
    for words, status in (("denials", 0), ("inspect db", 0), ("resolve db --as web", 1), ("policy test web db:80", 1)):
        assert "the rule at line 2 of policy 1" in switch.control(*words.split(), status=status).stdout

    apply(switch, DENY + rule("audit", f"user = {modes.ORDINARY.uid}", "protocol = 'tcp'"))
    assert outcome(web, "db") == (ALLOWED[0], DENIED[1])
    assert "audit: allowed by the rule at line 2 of policy 2" in [row["rule"] for row in switch.ask("denials")]
    switch.cli("policy", "rollback")
    assert outcome(web, "db") == DENIED
    assert switch.cli("policy", "show") == text
    assert "rollback to 1" in switch.cli("policy", "history").splitlines()[3]


@pytest.mark.slow
@only(OWN)
def test_the_policy_persists_and_the_switch_does_not_start_without_it(switch, udp_on):
    apply(switch, DENY)
    switch.control("down", status=0)
    file = Path(f"{switch.run_dir}.policy")
    kept = file.read_bytes()
    file.write_bytes(kept[:-9])
    assert f"{file}, which keeps the policy, is damaged" in switch.control("up", status=1).stderr
    file.write_bytes(kept)
    switch.up()
    udp_on(switch, "db")(SERVE)
    assert outcome(udp_on(switch), "db") == DENIED


@pytest.mark.slow
@only(ROOT, OWN)
def test_established_connections_stay_unless_they_are_cut(switch, udp_on, mode):
    db = udp_on(switch, "db")
    db("ls = [listen(80), listen(81)]; echo(udp(80)); echo(udp(81)); taken = []")
    clients = [udp_on(switch, way, options=["--transport", way]) for way in ("unix", "tcp")]
    for client in clients:
        client("cs = [call('db', 80), call('db', 81)]; us = [udp(), udp()]")
        client("us[0].connect(('db', 80)); us[1].connect(('db', 81))")
        client("[talk(u, b'?') for u in us * 200]")  # enough for the kernel to take them over
        db("taken += [take(l)[0] for l in ls]")
    tcp, udp = "[outcome_of(lambda: c.send(b'x')) for c in cs]", "[outcome_of(lambda: talk(u, b'?')) for u in us]"
    heard = "[outcome_of(lambda: s.recv(1).decode()) for s in taken]"

    apply(switch, rule("deny", "", "port = 80"))
    assert [(client(tcp), client(udp)) for client in clients] == [([1, 1], ["?", "?"])] * 2
    assert db(heard) == ["x"] * 4
    assert "2 TCP connections cut" in apply(switch, rule("deny", "", "port = 80"), "--cut").stdout
    assert [client(tcp) for client in clients] == [["EPIPE", 1], ["ECONNRESET", 1]]
    assert db(heard) == ["", "x", "ECONNRESET", "x"]
    wait_until(lambda: all(client(udp) == [DENIED[1], "?"] for client in clients), lambda: "UDP to be cut")


@pytest.mark.slow
@only(OWN)
def test_new_tags_apply_immediately_and_survive_the_supervisor(switch, udp_on):
    db, web = udp_on(switch, "db", tags=["gruop=1"]), udp_on(switch, "web")
    assert "warning: the tag 'gruop'" in db.program.errors()
    db(SERVE)
    switch.wait_service("db", count=2)
    assert outcome(web, "db") == ALLOWED
    switch.cli("tag", "db", "gruop-", "group=1", "group=2")
    assert outcome(web, "db") == DENIED
    assert [row["tags"] for row in switch.services("db")] == [["group=1", "group=2"]] * 2
    assert "is not a tag" in switch.control("tag", "web", "group", status=1).stderr
    switch.cli("tag", "web", "group=2")
    assert outcome(web, "db") == ALLOWED
    os.kill(
        next(row["pid"] for row in switch.ask("status")["processes"] if row["role"] == "supervisor"), signal.SIGKILL
    )
    assert switch.cli("tag", "web", "a=b", "-o", "json")[0]["tags"] == ["a=b", "group=2"]
    assert outcome(web, "db") == ALLOWED


@pytest.mark.slow
@only(SHARED)
def test_users(switch, udp_on):
    udp_on(switch, "db", user=modes.MYSELF)(SERVE)
    web = udp_on(switch, "web")
    assert "only root and the switch's user" in apply(switch, DENY, user=modes.ORDINARY, status=1).stderr
    assert "only that user" in switch.control("tag", "db", "group=1", user=modes.ORDINARY, status=1).stderr
    switch.cli("tag", "web", "a=b", user=modes.ORDINARY)
    assert outcome(web, "db") == ALLOWED

    apply(switch, rule("deny", "user = 'root'"))
    assert outcome(udp_on(switch, user=modes.MYSELF), "db") == DENIED
    uid = min(set(range(2000, 3000)) - {user.pw_uid for user in pwd.getpwall()})
    nameless = udp_on(switch, user=modes.MYSELF, options=["--user", f"{uid}:{uid}"])
    wait_until(lambda: outcome(nameless, "db") == ALLOWED, lambda: "it to be known that this user is not root")
