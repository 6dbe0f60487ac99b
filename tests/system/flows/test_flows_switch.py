"""Flows, events, the log and the status of one real switch."""

import json
import os
import signal
import socket
from contextlib import closing

import pytest

from appswitch.switch import logfile
from support import modes
from support.policies import SERVE, apply, outcome, rule
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.flows.asking import flows, request, start


@pytest.fixture
def switch(request, appswitch_command):
    with closing(Switch(modes.possible()[0], appswitch_command, getattr(request, "param", {}))) as made:
        made.up("--workers", "1")
        yield made


def kill(switch, role):
    def pids():
        return [row["pid"] for row in switch.ask("status")["processes"] if row["role"] == role]

    before = pids()
    os.kill(*before, signal.SIGKILL)
    wait_until(lambda: pids() not in ([], before), lambda: f"another {role}")


@pytest.mark.parametrize("switch", [{}, {"APPSWITCH_WITHOUT": "core"}], indirect=True, ids=["default", "python"])
def test_each_decision_is_one_flow(switch, program_on):
    db, web = program_on(switch, "db"), program_on(switch, "web", options=["--transport", "unix"])
    other = program_on(switch, "other", options=["--transport", "tcp"])
    db(SERVE + "; l = listen(81); full = listen(82, backlog=0)")
    [row] = [row for row in switch.services("db", 80) if row["protocol"] == "tcp"]
    for client in (web, other, web):
        client("visit('db', 80)")
    assert flows(switch, 3, "client service instance transport verdict") == [
        (client, "db", row["instance"], transport, "allowed")
        for client, transport in (("web", "unix"), ("other", "tcp"), ("web", "unix"))
    ]
    assert all(0 < taken < DEADLINE * 1e6 for [taken] in flows(switch, 3, "setup_us"))

    cursor = request(switch, "flows")["cursor"]
    apply(switch, rule("deny", "name = 'other'") + rule("audit", "", "port = 81") + rule("allow"))
    outcome(web, "db")
    outcome(other, "db")
    web("s = call('db', 81); visit('db', 9); ask('db', 9)")
    nobody, line = "no instance is ready at this port", "the rule at line {} of policy 1".format
    assert sorted(flows(switch, 7, "verdict protocol port rule", cursor=cursor)) == [
        ("allowed", "tcp", 80, line(9)),
        ("allowed", "udp", 80, line(9)),
        ("audit", "tcp", 81, line(5)),
        ("denied", "tcp", 80, line(1)),
        ("denied", "udp", 80, line(1)),
        ("refused", "tcp", 9, f"{nobody}; it listens on 80, 81, 82"),
        ("refused", "udp", 9, f"{nobody}; it listens on 80"),
    ]
    assert switch.cli("denials", "--filter", "client=other").endswith(f"{line(1)} (2 times)\n")
    links = request(switch, "traffic", seconds=3600)["links"]
    assert [(row["client"], row["connects"], row["refusals"]) for row in links] == [("other", 1, 2), ("web", 5, 2)]
    assert links[1]["open"] == 1
    totals = {row["verdict"]: row["count"] for row in request(switch, "flow_totals")}
    assert totals == {"allowed": 5, "audit": 1, "denied": 2, "refused": 2}

    # The wait for room in a full queue is part of the set-up.
    web("import time; first = call('db', 82); second = begin_call('db', 82); began = time.monotonic()")
    assert len(flows(switch, 1, "port", service="db:82")) == 1
    waited = web("time.monotonic() - began")
    db("c = take(full)")
    assert flows(switch, 2, "setup_us", service="db:82")[1][0] >= waited * 1e6


@pytest.mark.extended
def test_following_commands_survive_a_restart(switch, program_on):
    db, web = program_on(switch, "db"), program_on(switch, "web")
    db("greet(listen(80), 'hello')")
    web("visit('db', 80); visit('db', 7)")
    db("visit('db', 6)")
    refusals = start(switch, "flows -f --from WEB --to d* --verdict refused,denied --since 1h -o json")
    events, services = start(switch, "events -f --name db"), start(switch, "services --watch --filter name=db")
    refusals.wait_output('"port": 7')
    events.wait_output("service +db +added +port 80/tcp")
    services.wait_output(" up ")
    before = switch.cli("events", "-o", "json")
    kill(switch, "supervisor")
    web("visit('db', 8)")
    refusals.wait_output('"port": 8.*\n')
    assert [json.loads(line)["port"] for line in refusals.output().splitlines()] == [7, 8]
    assert [row["detail"] for row in request(switch, "events")["events"]] == [row["detail"] for row in before]

    switch.cli("drain", "db")
    services.wait_output(" draining ")
    status = switch.cli("status")
    assert "services that are not up: db:80 (draining)" in status
    assert (len(status.splitlines()) < 24, "\nrefused " in status, "\nspoofed " in status) == (True, True, False)
    assert "\nspoofed " in switch.cli("status", "--all")
    switch.cli("tag", "db", "a=b")
    db.close()
    for kind in ("service", "program"):  # the worker and the supervisor may report these in either order
        events.wait_output(rf"(?s)is draining.*has the tags: a=b.*{kind} +db +removed")
    assert " web " not in events.output()
    for program in (refusals, events, services):
        program.send_signal(signal.SIGINT)
        assert (program.wait(), program.errors()) == (-signal.SIGINT, "")


def test_the_log_is_shown_followed_and_sent_to_the_journal(switch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(str(switch.base / "journal"))
        journal.settimeout(DEADLINE)
        logfile.copy_to_journal(str(switch.run_dir / "switch.log"), journal.getsockname())
        while b"the switch is up" not in journal.recv(9999):
            pass
        log = start(switch, "logs -f")
        log.wait_output("the switch is up")
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(str(switch.run_dir / "control.sock"))
            control.sendall(b"\0\0\0\1?")
        while b"malformed" not in (entry := journal.recv(9999)):
            pass
    head, _, rest = entry.partition(b"\nMESSAGE\n")
    assert (head.endswith(b"PRIORITY=4"), int.from_bytes(rest[:8], "little")) == (True, len(rest) - 9)
    switch.cli("down")
    assert (log.wait(), "the switch is down" in log.output()) == (0, True)
    [line] = switch.cli("logs", "--level", "WARNING", "-n", "1").splitlines()
    assert "malformed" in line
