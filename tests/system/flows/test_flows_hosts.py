"""Flows and events of several hosts, and the queries that bring them."""

import asyncio
import json
import os
import signal
import socket
from datetime import datetime
from random import Random
from unittest.mock import Mock

import pytest

from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.settings import NodeSettings
from appswitch.cluster.router import other_hosts
from appswitch.cluster.router.host_queries import HostQueries
from appswitch.control.paths import RunDir
from support.modes import ORDINARY_ID
from support.policies import SERVE, apply, outcome
from support.program import wait_until
from system.flows.asking import flows, request

pytestmark = pytest.mark.slow


@pytest.mark.extended
def test_flows_and_events_of_all_hosts(hosts, program_on):
    a, b, outside = lab = hosts(3)
    a.up("--node-interface", "eth0", "--node-name", "a", "--gateway", "eth0")
    b.up("--join", a.token(), "--node-name", "b")
    db, web = program_on(b, "db", options=["--expose", "8080:80", "--at", "gateways"]), program_on(a, "web")
    db(SERVE)
    a.wait_service("db", count=2)
    outcome(web, "db")
    web("visit('db', 80); visit('db', 80)")  # the compiled core takes the later ones
    keys = "client_host client host protocol transport verdict"
    wanted = [("a", "web", "b", protocol, "remote", "allowed") for protocol in ("tcp", "udp", "tcp", "tcp")]
    assert flows(b, 4, keys, all_hosts=True) == wanted
    assert b.cli("flows", "-o", "json") == []
    assert b.cli("flows", "--all-hosts").count(" 1@b ") == 4
    assert request(b, "flows", all_hosts=True, cursor=request(b, "flows", all_hosts=True)["cursor"])["flows"] == []
    [load] = request(b, "traffic", all_hosts=True, seconds=3600)["services"]
    assert (load["name"], load["host"], load["connects"]) == ("db", "b", 4)

    def visit():
        with outside.namespace.call(socket.socket) as sock:
            return sock.connect_ex((a.address, 8080)) == 0 and sock.recv(9)

    wait_until(visit, lambda: "the gateway's port")
    assert flows(a, 1, "service host transport", client=outside.address) == [("db", "b", "ingress")]
    with outside.namespace.call(lambda: socket.create_server((outside.address, 443))):
        web(f"s = call('{outside.address}', 443); visit('{outside.address}', 444)")
    assert flows(a, 2, "transport verdict", service=outside.address) == [("egress", "allowed"), ("egress", "refused")]

    # An instance that does not answer at once, and then refuses.
    port = next(row for row in a.services("db") if row["protocol"] == "tcp")["address"].rpartition(":")[2]
    b.namespace.drop(f"tcp dport {port}")
    web("import threading; threading.Thread(target=visit, args=('db', 80)).start()")
    wait_until(b.namespace.dropped, lambda: "a SYN")
    b.namespace.drop(f"tcp dport {port}", verdict="reject with tcp reset")
    [(host, taken)] = flows(a, 1, "host setup_us", service="db", verdicts=["refused"])
    assert (host, taken > 500_000) == ("b", True)  # the kernel sends the second SYN after a second

    apply(a, "default = 'allow'")
    a.cli("key", "add")
    seen = {(row["host"], row["kind"], row["action"]) for row in a.cli("events", "-o", "json")}
    assert seen >= {("b", kind, "came") for kind in ("host", "program", "service", "key")} | {
        ("b", "policy", "changed")
    }

    def arrivals():
        return [row["name"] for row in request(a, "events", kinds=["host"])["events"] if row["action"] != "changed"]

    def since():
        return datetime.fromisoformat(a.members()[0]["since"]).timestamp()

    before = arrivals(), since()
    os.kill(a.role("router"), signal.SIGKILL)
    wait_until(lambda: not request(a, "events", all_hosts=True)["warnings"], lambda: "the next router")
    lab.await_members([a, b])
    assert (arrivals(), abs(since() - before[1]) < 0.1) == (before[0], True)
    b.cli("leave")
    wait_until(lambda: arrivals() == [*before[0], "b"], lambda: f"b to go: {arrivals()}")


@pytest.mark.extended
def test_hosts_that_do_not_answer_are_reported(hosts, program_on):
    a, b = lab = hosts(2)
    a.up("--node-interface", "eth0", "--node-name", "a")
    b.up("--join", a.token(), "--node-name", "b")
    lab.await_members()
    program_on(b, "db")("l = listen(80)")

    def ask(message, uid=0):
        found = request(a, "hosts", hosts=["b"], request=message, on_behalf_of=uid)
        return found["problems"].get("b") or found["answers"]["b"]

    assert "does not do this for another host" in ask({"op": "down", "force": True})
    (b.run_dir / "control.sock").chmod(0o600)
    assert "denies access to user" in ask({"op": "ps"}, ORDINARY_ID)
    (b.run_dir / "control.sock").chmod(0o666)
    assert ask({"op": "ps"}, ORDINARY_ID)[0]["name"] == "db"
    drain = {"op": "drain", "action": "drain", "name": "db", "seconds": 0.0, "on_behalf_of": 0}
    assert "user" in ask(drain, ORDINARY_ID)
    assert ask(drain)[0]["state"] == "draining"

    b.namespace.drop(f"ip saddr {a.address} ip protocol tcp")
    [silent] = a.control("flows", "--all-hosts", status=0).stderr.splitlines()
    assert "host b is omitted: it does not answer" in silent


@pytest.mark.security
def test_only_the_switchs_user_may_ask_on_behalf_of_another():
    assert other_hosts.acting_user(os.geteuid() + 1, {"on_behalf_of": 0}) == os.geteuid() + 1


def test_a_request_for_another_host_is_refused(tmp_path):
    question = json.dumps({"host": "b", "uid": None, "request": {"op": "ps"}}).encode()
    assert b"not for it" in asyncio.run(HostQueries(RunDir(str(tmp_path)), "a", Mock()).answer(question))


def test_a_recorded_query_is_not_answered_again():
    asked, sent = [], []

    async def answer(source, question):
        asked.append(question)
        return b"yes"

    async def scene():
        settings = NodeSettings(name="a", bind=("127.0.0.1", 0), keys=(bytes(16),))
        node = Node(settings, Mock(), rng=Random(1), counters=Mock(), answerer=answer)
        await node.start()
        seal, to = node.queries._seal, (node.local.address, node.local.port)
        node.queries._seal = lambda message: sent.append(seal(message)) or sent[-1]
        assert await node.queries.ask(to, b"the question", lambda: None) == b"yes"
        hello, challenge, question, _ = sent
        reader, writer = await asyncio.open_connection(*to)
        writer.write(hello)
        await reader.readexactly(len(challenge))
        writer.write(question)
        assert await reader.read() == b""
        writer.close()
        await node.close()

    asyncio.run(scene())
    assert (asked, b"the question" in b"".join(sent)) == ([b"the question"], False)
