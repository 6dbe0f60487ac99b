"""`resolve`, connect(), a datagram and `flows` agree, under each generator and in each state of the gateways."""

from contextlib import ExitStack, closing
from itertools import product
from random import Random
from socket import SOCK_DGRAM, SOCK_STREAM

import pytest

from appswitch.control.requests import ListFlows, ResolveTarget
from appswitch.model.telemetry.flow import NO_LISTENER, NO_OWNER
from support.policies import apply, rule
from support.program import wait_until
from system.gateway.edge import OUTSIDE4, OUTSIDE6, SERVE
from system.kernel.using import need_hooks

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

SERVICES = {"open": "100.64.7.1", "guarded": "100.64.7.2", "drained": "100.64.7.3"}
OUTSIDE = [(address, port) for address in (OUTSIDE4, OUTSIDE6) for port in (7, 9)]
#: The first is always allowed by policy. The last three are a closed port, an unowned virtual IP and loopback.
TARGETS = [*OUTSIDE, *((vip, 80) for vip in SERVICES.values()), ("100.64.7.1", 81), ("100.64.9.9", 80), ("::1", 81)]
#: The addresses that the outside sees: the gateway's, and those of the clients' own host.
SEEN_AS = {"gateway": ("10.78.0.1", "fd78::1"), "egress": ("10.78.0.2", "fd78::2")}
#: ICMP has fewer errors. By connect()'s errno: that of a datagram over IPv4, and over IPv6.
UDP_ERRORS = {
    "EACCES": ("EHOSTUNREACH", "EACCES"),
    "ECONNREFUSED": ("ECONNREFUSED", "ECONNREFUSED"),
    "EHOSTUNREACH": ("EHOSTUNREACH", "ECONNREFUSED"),
    "ENETUNREACH": ("EHOSTUNREACH", "ECONNREFUSED"),
}
VERDICTS = {"EACCES": "denied", "ECONNREFUSED": "refused", "EHOSTUNREACH": "refused", "ENETUNREACH": "failed"}
#: How `flows` words the reasons of `resolve`.
REASONS = {
    "nothing that it can reach listens there": NO_LISTENER,
    "its instances are drained": "all instances are draining",
    "no program has this virtual IP": NO_OWNER,
}
PROBE = """
def probe(protocol, host, port):
    def by_tcp():
        with call(host, port) as sock:
            return sock.recv(100).decode()
    return outcome_of(by_tcp if protocol == "tcp" else lambda: by_udp(host, port))
"""


@pytest.fixture(scope="module")
def edge(lab):
    """The clients' host is g2, which is no gateway but reaches the outside."""
    lab.begin(g2=())
    with ExitStack() as servers:
        for address, port in OUTSIDE:
            for kind in (SOCK_STREAM, SOCK_DGRAM):
                servers.enter_context(lab.server(address, port, kind))
        yield lab


def random_policy(random):
    text = f"default = '{random.choice(['allow', 'deny', 'group'])}'\n"
    text += rule("allow", server=f"outside = true, ip = '{OUTSIDE4}', port = 7")
    servers = ["name = 'guarded'", "name = 'open'", "outside = true, port = 9", f"outside = true, ip = '{OUTSIDE6}'"]
    for server in random.choices(servers, k=5):
        client = random.choice(["", "name = '*-allow'", "name = '*-gateway'"])
        text += rule(random.choice(["allow", "audit", "deny"]), client, server)
    return text


def gateway_states(edge):
    """Put the cluster into each state, and yield what a program with `--egress gateway` must then get."""
    host = edge.g2

    def await_gateways(*drained):
        def found():
            return tuple(row["drained"] for row in host.members("alive") if row["gateway"])

        wait_until(lambda: found() == drained, lambda: str(host.members()))

    await_gateways()
    yield "EACCES"
    edge.join("g1", "--egress-gateway")
    try:
        await_gateways(False)
        yield None
        host.cli("drain", "--host", "g1")
        await_gateways(True)
        yield "ENETUNREACH"
    finally:
        host.cli("undrain", "--host", "g1")
        edge.g1.cli("down")


def check(host, client, name, target, protocol):
    """Compare one connection and its flow with the prediction, and return the predicted error."""
    address, port = target
    (predicted,) = host.request(ResolveTarget(target=f"[{address}]:{port}", as_=name))["ports"]

    def flows():
        rows = host.request(ListFlows(client=name, limit=1000))["flows"]
        return [row for row in rows if (row["destination"], row["port"], row["protocol"]) == (*target, protocol)]

    before = len(flows())
    got = client(f"probe({protocol!r}, {address!r}, {port})")
    recorded = wait_until(lambda: flows()[before:], lambda: f"a flow of {name} to {target} by {protocol}")
    flow, error = recorded[-1], predicted["error"]
    context = f"{name} to {target} by {protocol} got {got}\nresolve: {predicted}\nflow: {flow}"
    if error is not None:
        errors = {UDP_ERRORS[error][":" in address] if protocol == "udp" else error}
        if name == "kernel-gateway" and protocol == "tcp" and "gateway" in predicted["rule"]:
            errors = {"ECONNRESET"}  # the fallback has connected before the worker decides
        assert got in errors, context
        assert flow["verdict"] == VERDICTS[error], context
        reason, separator, remedy = predicted["rule"].partition("; ")
        without_ports = flow["rule"].partition("; it listens on ")[0]
        assert without_ports in REASONS.get(reason, reason) + separator + remedy, context
        return error
    assert flow["verdict"] == ("audit" if predicted["audit"] else "allowed"), context
    if predicted["decision"] == "allowed":
        assert SERVICES.get(got.split()[0]) == address, context
        assert flow["rule"] == predicted["rule"], context
    else:
        transport = "gateway" if "by an egress gateway" in predicted["rule"] else "egress"
        assert (flow["transport"], got) == (transport, SEEN_AS[transport][":" in address]), context
    return None


@pytest.mark.not_in("restart", reason="stops the only other member, for whose policy a restarted host waits")
@pytest.mark.parametrize("generator", ["seccomp", "ptrace", "kernel"])
def test_resolve_connect_and_flows_agree(edge, actor_on, generator):
    """The clients outlive the changes of gateways and policy, so a stale cached decision shows too."""
    host, random, options = edge.g2, Random(generator), ["--generator", generator]
    if generator == "kernel":
        need_hooks()
    for name, vip in SERVICES.items():
        server = actor_on(host, name, ip=vip, options=options, tags=["group=1"] * (name == "guarded"))
        server(SERVE + f"serve(80, {name!r})")
    host.cli("drain", "drained")
    clients = {}
    for egress in ("allow", "gateway") if generator == "kernel" else ("allow", "gateway", "deny"):
        name = f"{generator}-{egress}"
        clients[name] = actor_on(host, name, options=[*options, "--egress", egress])
        clients[name](SERVE + PROBE)
    by_gateway = f"{generator}-gateway"
    with closing(gateway_states(edge)) as states:
        for expected in states:
            for protocol in ("tcp", "udp"):
                assert check(host, clients[by_gateway], by_gateway, TARGETS[0], protocol) == expected
            apply(host, random_policy(random))
            for (name, client), target in product(clients.items(), TARGETS):
                # A datagram to a closed port of loopback never leaves the program's namespace.
                check(host, client, name, target, "tcp" if target[0] == "::1" else random.choice(["tcp", "udp"]))
            check(host, clients[by_gateway], by_gateway, TARGETS[0], "tcp")  # is cached when the gateways change
