"""Real connects under random policies and tags, compared with the model."""

import os
import signal
import socket
import threading
from contextlib import ExitStack
from ipaddress import ip_address
from random import Random

import pytest

from appswitch.model.address import pack
from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.verdict import Policy, decide
from support.policies import apply, rule

pytestmark = [pytest.mark.slow, pytest.mark.starts_first, pytest.mark.security]

NAMES, PORTS, OUTSIDE = ("a1", "a2", "b1"), (80, 81, 90), ("10.77.0.2", "10.77.0.130", "fd77::2")
TAGS = ("group=1", "group=2", "tier=db", "tier=web")
SIDES = ("", "name = 'a*'", "name = '?1'", "tag = 'tier=db'", "tag = 'group=*'", "ip = '10.9.0.0/31'", "user = 0")
OUTSIDES = ("outside = true", *(f"outside = true, ip = '{ip}'" for ip in ("10.77.0.0/25", "10.77.0.130", "fd77::/64")))
PORT_KEYS = ("", "", "port = 80", "port = '81-90'", "protocol = 'udp'")


def random_policy(random):
    text = f"default = '{random.choice(['group', 'allow', 'deny'])}'\n"
    for _ in range(random.choice([0, 3, 8])):
        server = ", ".join(filter(None, (random.choice(SIDES + OUTSIDES), random.choice(PORT_KEYS))))
        text += rule(random.choice(["allow", "deny", "audit"]), random.choice(SIDES), server)
    return text


def test_connects_agree_with_the_model(hosts, kernel_on):
    host, outside = hosts(2)
    host.up("--workers", "1")
    outside.namespace.ip(f"address add {OUTSIDE[1]}/24 dev eth0")
    random, seen = Random(1), set()
    actors = {name: kernel_on(host, name, ip=f"10.9.0.{number}") for number, name in enumerate(NAMES)}
    for actor in actors.values():
        actor(f"listeners = [listen(port, '::', backlog=999) for port in {PORTS}]")
    parties = {name: Party(name, pack(f"10.9.0.{n}"), (), 0, "root", "h") for n, name in enumerate(NAMES)}
    with ExitStack() as stack:
        for port in PORTS:
            options = {"family": socket.AF_INET6, "dualstack_ipv6": True, "backlog": 999}
            stack.enter_context(outside.namespace.call(lambda: socket.create_server(("::", port), **options)))  # noqa: B023
        for _ in range(10):
            name, tags = random.choice(NAMES), sorted(random.sample(TAGS, random.randrange(3)))
            removed = {"group-", "tier-"} - {f"{tag.partition('=')[0]}-" for tag in tags}
            host.cli("tag", name, *tags, *removed)
            parties[name] = parties[name]._replace(tags=tuple(tuple(tag.split("=")) for tag in tags))
            apply(host, text := random_policy(random))
            document = read(text)
            policy = Policy("p", RuleIndex(document.compiled), document.default)
            servers = {str(ip_address(party.address).ipv4_mapped): party for party in parties.values()}
            servers |= {address: outsider(pack(address)) for address in OUTSIDE}
            cases = [(address, port) for address in servers for port in PORTS]
            for name, actor in actors.items():
                found = actor(f"[outcome_of(lambda: call(*case, family_of(case[0])).close()) for case in {cases}]")
                verdicts = [decide(policy, parties[name], servers[address], port, 6) for address, port in cases]
                assert found == [None if verdict.allowed else "EACCES" for verdict in verdicts], (name, parties, text)
                seen |= {
                    (servers[case[0]].outside, *verdict[::2]) for case, verdict in zip(cases, verdicts, strict=True)
                }
    assert len(seen) == 6, "programs and the outside were each allowed, audited and denied"
    assert any(row["rule"].startswith("audit") for row in host.cli("denials", "-o", "json"))


def test_apply_returns_only_when_the_hooks_enforce_the_policy(hosts, kernel_on):
    [host] = hosts(1)
    host.up()
    program = kernel_on(host, "web")
    program("listener = listen(80)")
    compiler = host.role("compiler")
    os.kill(compiler, signal.SIGSTOP)
    resume = threading.Timer(1.5, os.kill, (compiler, signal.SIGCONT))
    resume.start()
    apply(host, "default = 'deny'\n")
    outcome = program("outcome_of(lambda: socket().connect(('192.0.2.1', 80)))")
    resume.join()
    assert outcome == "EACCES"
