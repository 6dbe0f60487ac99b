"""A loaded cluster of each released version is upgraded host by host. `make soak` runs this file."""

from collections import Counter
from pathlib import Path

import pytest

from appswitch import __version__
from support.needs import RELEASES
from support.policies import apply, rule
from support.program import wait_until
from support.released import Versions, use
from system.policy.cluster import DENY, await_policy
from system.secure.using import join_under_0_3_0, name_of, need_wireguard
from system.service.loads import roles

TRAFFIC = (Path(__file__).with_name("src") / "traffic.py").read_text()
#: It denies a program that the group rule would allow.
POLICY = DENY + rule("allow", "name = 'client-*'", "name = 'server-*', port = 80")
#: How many requests each client completes between two steps.
REQUESTS = 20


@pytest.fixture(scope="module")
def releases(appswitch_command, public):
    """Return each version with its compiled parts, in a folder that other tests do not use."""
    (folder := public / "compiled").mkdir()
    found = {version: Versions(appswitch_command, folder, version) for version in RELEASES}
    for versions in found.values():
        versions.build_native()
    return found


class Traffic:
    """Each host has a server, a client of all servers, and an intruder that must never reach one."""

    def __init__(self, hosts, start, intruders_group):
        self._hosts, self._start, self._intruders_group = hosts, start, intruders_group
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
        intruder = self._actor(host, f"intruder-{host.number}", self._intruders_group)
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

    def excuse_closed_port(self, upgraded):
        """Wait until the other hosts know a server's new port, and forget their failed connections to the old one."""
        wait_until(lambda: all(host.table() == upgraded.table() for host in self._hosts), lambda: "the same tables")
        self.proceed()
        for host, client in self._clients:
            if host is not upgraded:
                for outcome in ("ECONNREFUSED", "ECONNRESET", "EPIPE", "received b''"):
                    client(f"outcomes['new TCP to server-{upgraded.number}'].pop({outcome!r}, 0)")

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


def identities(host, version):
    """Return the service table, without the real ports that an upgrade from this version replaces."""
    keys = ("host", "name", "vip", "port", "protocol", "tags")
    kept = {"tcp": keys if version == "0.1.0" else (*keys, "address", "instance"), "udp": keys}
    return sorted([row[key] for key in kept[row["protocol"]]] for row in host.services())


def stored(host, *, policy, secure):
    """Return what a host must keep across an upgrade and a restart, as far as its release lists it."""

    def rows(*words, keys):
        return sorted([row[key] for key in keys] for row in host.cli(*words, "-o", "json"))

    found = {"members": rows("members", keys=("name", "address", "state"))}
    if policy:
        found["policies"] = rows("policy", "history", keys=("version", "id", "current", "time", "user", "host"))
        found["texts"] = [host.cli("policy", "show", str(version)) for version, *_ in found["policies"]]
    if secure:
        found["tokens"] = rows("token", "list", keys=("id", "state")) if host.number == 1 else None
    else:
        found["keys"] = rows("key", "list", keys=("key",))
    return found


@pytest.mark.parametrize(
    ("version", "kind", "founder"),
    [
        *((version, "plain", "first") for version in RELEASES),
        ("0.3.0", "secure", "first"),
        ("0.3.0", "secure", "last"),
        ("0.4.0", "secure", "first"),
        ("0.5.0", "secure", "first"),
        ("0.5.0", "secure", "last"),
        ("0.6.0", "secure", "first"),
        ("0.6.0", "secure", "last"),
    ],
)
def test_a_loaded_cluster_is_upgraded(hosts, actor_on, releases, version, kind, founder):
    versions, has = releases[version], {"policy": version != "0.1.0", "secure": kind == "secure"}
    *pair, newcomer = lab = hosts(3)
    one, two = pair
    for host in pair:
        use(host, versions.released)
    if has["secure"]:
        need_wireguard()
    one.up("--node-interface", "eth0", "--node-name", name_of(one), *["--secure"] * has["secure"])
    token = one.token()
    if version == "0.3.0":
        join_under_0_3_0(two, token)
    else:
        two.up("--join", token, "--node-name", name_of(two))
    lab.await_members(pair)
    assert version == "0.1.0" or one.ask("status")["core"]["compiled"]
    if has["secure"]:
        one.cli("token", "revoke", one.token())
    else:
        one.cli("key", "add")
    if has["policy"]:
        for text in (DENY, POLICY):
            apply(one, text)
        await_policy(pair, 2)

    traffic = Traffic(pair, actor_on, "shop" if has["policy"] else "guests")
    traffic.proceed()
    before, services = [stored(host, **has) for host in pair], [identities(host, version) for host in pair]
    for host in pair if founder == "first" else reversed(pair):
        old = roles(host)
        use(host, versions.today)
        host.up("--upgrade")
        assert (roles(host)["supervisor"] != old["supervisor"], host.ask("status")["version"]) == (True, __version__)
        if version == "0.1.0":  # its workers do not hand over their ports (docs/guides/upgrading.md)
            traffic.excuse_closed_port(host)
        traffic.add_clients(host)
        traffic.proceed()
    print(f"\n{version}, {kind}, founder {founder}: {traffic.finish()}")
    assert [identities(host, version) for host in pair] == services
    assert [stored(host, **has) for host in pair] == before

    # The files suffice for a restart of the whole cluster, and the released version's token still admits a host.
    for host in pair:
        for program in host.programs:
            program.stop()
        host.cli("down", "--force")
    for host in pair:
        host.up()
    lab.await_members(pair)
    assert [stored(host, **has) for host in pair] == before
    newcomer.up("--join", token)
    lab.await_members()
    if has["policy"]:
        await_policy(lab, 2)
