"""A loaded cluster of the previous release is upgraded host by host. `make check WHAT=soak` runs this file."""

from collections import Counter
from pathlib import Path

import pytest

from appswitch import __version__
from support.policies import apply, rule
from support.program import wait_until
from support.released import Versions, use
from system.policy.cluster import DENY, await_policy
from system.secure.using import name_of, need_wireguard
from system.service.loads import roles

TRAFFIC = (Path(__file__).with_name("src") / "traffic.py").read_text()
#: It denies a program that the group rule would allow.
POLICY = DENY + rule("allow", "name = 'client-*'", "name = 'server-*', port = 80")
#: How many requests each client completes between two steps.
REQUESTS = 20


@pytest.fixture(scope="module")
def versions(appswitch_command, public):
    """Return the previous release with its compiled parts, in a folder that other tests do not use."""
    (folder := public / "compiled").mkdir()
    found = Versions(appswitch_command, folder)
    found.build_native()
    return found


class Traffic:
    """Each host has a server, a client of all servers, and an intruder that must never reach one."""

    def __init__(self, hosts, start):
        self._hosts, self._start = hosts, start
        self._clients, self._intruders = [], []
        self._servers = [f"server-{host.number}" for host in hosts]
        for host, name in zip(hosts, self._servers, strict=True):
            self._actor(host, name, "shop")("serve()")
        for host in hosts:
            self.add_clients(host)

    def _actor(self, host, name, group):
        actor = self._start(host, name, tags=[f"group={group}"])
        actor(TRAFFIC)
        return actor

    def add_clients(self, host):
        client = self._actor(host, f"client-{host.number}", "shop")
        intruder = self._actor(host, f"intruder-{host.number}", "shop")
        for name in self._servers:
            host.wait_service(name, count=2)
            client(f"keep_connecting({name!r}); keep_talking({name!r})")
            intruder(f"keep_connecting({name!r})")
        self._clients.append((host, client))
        self._intruders.append((host, intruder))

    def _outcomes(self, actors):
        found = {}
        for number, (host, actor) in enumerate(actors):
            for label, seen in actor("{label: dict(seen) for label, seen in outcomes.items()}").items():
                found[f"program {number} on {name_of(host)}, {label}"] = Counter(seen)
        return found

    def proceed(self):
        """Wait until each client and intruder has made more requests."""
        actors = self._clients + self._intruders
        before = self._outcomes(actors)
        wait_until(
            lambda: all(seen.total() >= before[key].total() + REQUESTS for key, seen in self._outcomes(actors).items()),
            lambda: f"more requests than {before}: {self._outcomes(actors)}",
        )

    def finish(self):
        """Stop the clients, and check what they saw. Return the totals."""
        for host, actor in self._clients + self._intruders:
            assert actor("stop()"), self._outcomes([(host, actor)])
        allowed, denied = self._outcomes(self._clients), self._outcomes(self._intruders)
        # A relay that ends loses the datagram that it holds, so each upgrade may cost a UDP client one.
        failed = {key: seen for key, seen in allowed.items() if seen.keys() - {"answered", "repeated"}}
        failed |= {key: seen for key, seen in allowed.items() if seen["repeated"] > len(self._hosts)}
        failed |= {key: seen for key, seen in denied.items() if seen.keys() - {"EACCES", "EHOSTUNREACH"}}
        assert not failed, "\n".join(f"{key}: {dict(seen)}" for key, seen in failed.items())
        return dict(sum((*allowed.values(), *denied.values()), Counter()))


def identities(host):
    """Return the service table, without the real ports of UDP, which an upgrade may replace."""
    keys = ("host", "name", "vip", "port", "protocol", "tags")
    kept = {"tcp": (*keys, "address", "instance"), "udp": keys}
    return sorted([row[key] for key in kept[row["protocol"]]] for row in host.services())


def stored(host, *, secure):
    """Return what a host must keep across an upgrade and a restart."""

    def rows(*words, keys):
        return sorted([row[key] for key in keys] for row in host.cli(*words, "-o", "json"))

    found = {"members": rows("members", keys=("name", "address", "state"))}
    found["policies"] = rows("policy", "history", keys=("version", "id", "current", "time", "user", "host"))
    found["texts"] = [host.cli("policy", "show", str(version)) for version, *_ in found["policies"]]
    if secure:
        found["tokens"] = rows("token", "list", keys=("id", "state")) if host.number == 1 else None
    else:
        found["keys"] = rows("key", "list", keys=("key",))
    return found


@pytest.mark.parametrize(("kind", "founder"), [("plain", "first"), ("secure", "first"), ("secure", "last")])
def test_a_loaded_cluster_is_upgraded(hosts, actor_on, versions, kind, founder):
    secure = kind == "secure"
    *pair, newcomer = lab = hosts(3)
    one, two = pair
    for host in pair:
        use(host, versions.released)
    if secure:
        need_wireguard()
    one.up("--node-interface", "eth0", "--node-name", name_of(one), *["--secure"] * secure)
    token = one.token()
    two.up("--join", token, "--node-name", name_of(two))
    lab.await_members(pair)
    assert one.ask("status")["core"]["compiled"]
    if secure:
        one.cli("token", "revoke", one.token())
    else:
        one.cli("key", "add")
    for text in (DENY, POLICY):
        apply(one, text)
    await_policy(pair, 2)
    traffic = Traffic(pair, actor_on)
    traffic.proceed()
    before, services = [stored(host, secure=secure) for host in pair], [identities(host) for host in pair]
    for host in pair if founder == "first" else reversed(pair):
        old = roles(host)
        use(host, versions.today)
        host.up("--upgrade")
        assert (roles(host)["supervisor"] != old["supervisor"], host.ask("status")["version"]) == (True, __version__)
        traffic.add_clients(host)
        traffic.proceed()
    print(f"\n{kind}, founder {founder}: {traffic.finish()}")
    assert [identities(host) for host in pair] == services
    assert [stored(host, secure=secure) for host in pair] == before

    # The files suffice for a restart of the whole cluster, and the released version's token still admits a host.
    for host in pair:
        for program in host.programs:
            program.stop()
        host.cli("down", "--force")
    for host in pair:
        host.up()
    lab.await_members(pair)
    assert [stored(host, secure=secure) for host in pair] == before
    newcomer.up("--join", token)
    lab.await_members()
    await_policy(lab, 2)
