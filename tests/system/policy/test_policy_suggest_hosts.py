"""`policy suggest` on two hosts, and its result in force."""

import socket

import pytest

from appswitch.model.policy.document.reader import read
from support.policies import ALLOWED, DENIED, SERVE, apply, outcome
from support.program import wait_until
from support.switch import TIMEOUT

pytestmark = pytest.mark.slow


def test_the_suggested_policy_allows_what_was_seen_and_no_more(hosts, udp_on):
    one, two = hosts(2)
    one.up("--node-interface", "eth0", "--gateway", "eth0", "--egress-gateway")
    two.up("--join", one.token())
    db, web = udp_on(one, "db", options=["--expose", "8080:80"]), udp_on(two, "web")
    idle = udp_on(two, "idle", options=["--expose", "8081:90", "--at", "gateways", "--egress", "gateway"])
    idle("l = listen(90)")
    one.wait_service("idle")
    db(SERVE + "; l = listen(81); greet(listen(82), 'hello')")
    two.wait_service("db", count=4)

    def visit():
        with two.namespace.call(socket.socket) as sock:
            sock.settimeout(TIMEOUT)
            sock.connect((one.ipv4, 8080))
            return sock.recv(5)

    with (
        two.namespace.call(lambda: socket.create_server((two.ipv4, 7000))),
        one.namespace.call(lambda: socket.create_server((one.ipv4, 7001))),
        two.namespace.call(socket.socket) as guest,
    ):
        leave = f"call('{one.ipv4}', 7001).close()"
        wait_until(lambda: guest.connect_ex((one.ipv4, 8081)) == 0, lambda: "the gateway's port")
        idle(f"guest = take(l); out = call('{two.ipv4}', 7000)")
        idle("kept = call('db', 81)")
        db("kept = take(l)")
        assert (outcome(web, "db"), visit(), web(leave)) == (ALLOWED, b"hello", None)

        only_open = one.cli("policy", "suggest", "--since", "0")
        assert {rule.ports[0][0] for rule in read(only_open).rules} == {81, 90, 7000}, only_open
        assert "Warning" not in only_open
        said = one.control("policy", "suggest", status=0)
        assert said.stderr.count("up for only") == said.stdout.count("up for only") == 1
        assert all(row["name"] in said.stderr for row in one.members())
        assert said.stdout.count("[[rule]]") == 7, said.stdout
        assert apply(two, said.stdout).stderr == ""

        assert (outcome(web, "db"), visit(), web(leave)) == (ALLOWED, b"hello", None)
        idle(f"call('db', 81).close(); call('{two.ipv4}', 7000).close()")
        with two.namespace.call(lambda: socket.create_connection((one.ipv4, 8081))):
            idle("take(l)[0].close()")
        assert outcome(idle, "db") == DENIED
        assert (web.errno("call('db', 82)"), idle.errno(leave)) == ("EACCES", "EACCES")
    assert one.cli("policy", "suggest").count("[[rule]]") == 7  # the denied flows add none
