"""Compares the cluster with the model: its listings, new connections, and those that earlier checks have kept.

A forbidden answer, a lost setting and a broken TCP connection are violations at once. Any other difference is one if it
lasts for DEADLINE, so that a busy machine causes none.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from support.program import DEADLINE
from system.mixed import expectations, listings
from system.mixed.cluster import Cluster
from system.mixed.expectations import Expectation
from system.mixed.model import ADMIN, HOSTS, IPV6_NAME, SITES, VISITOR, Connection, Model, Probe, State
from system.mixed.operation import Operation

Outcome = dict[str, Any]
Listing = tuple[Callable[[Cluster, Model, str], Iterator[str]], str]

#: Seconds that the first attempt waits for answers, and that the later ones do at most.
_FIRST_TIMEOUT = 2.0
_LAST_TIMEOUT = 12.0


@dataclass
class Check(Operation):
    def is_possible(self, model: Model) -> bool:
        return True

    def perform(self, cluster: Cluster, model: Model) -> None:
        if model.outage and model.outage.kind == "exhausted":
            _check_only_access(cluster, model)
        else:
            _settle(partial(_compare_listings, cluster, model), _listings_to_compare(cluster, model))
            opened: dict[Probe, Connection] = {}
            _settle(partial(_try_probes, cluster, model, opened), expectations.probes(model))
            _settle(partial(_try_connections, cluster, model), _usable_connections(model))
            model.connections = opened | model.connections
            cluster.changed.clear()
        _close_other_sockets(cluster, model)
        for host in filter(model.is_serving, HOSTS):
            cluster.check_log(host)

    def apply(self, model: Model) -> None:
        """Only `perform` can record the kept connections, because the cluster chooses their servers."""


def _settle[T](attempt: Callable[[Sequence[T], float], Iterator[tuple[T, str]]], items: Sequence[T]) -> None:
    """Repeat an attempt with the items for which it yields a difference, until there is none."""
    deadline = time.monotonic() + DEADLINE
    timeout = _FIRST_TIMEOUT
    while differences := {item: text for item, text in attempt(items, timeout) if text}:
        assert time.monotonic() < deadline, f"after {DEADLINE:g} s: " + "\n".join(differences.values())
        items = list(differences)
        time.sleep(timeout / 3)
        timeout = min(2 * timeout, _LAST_TIMEOUT)


# Listings.


def _listings_to_compare(cluster: Cluster, model: Model) -> list[Listing]:
    """Each costs a process, so a host that nothing has changed shows only what it knows of the others."""
    found = [(listing, host) for host in sorted(cluster.changed) for listing in (listings.ps, listings.status)]
    found += [(listings.members, ADMIN), *((listings.services, host) for host in HOSTS)]
    return [(listing, host) for listing, host in found if model.is_serving(host) and not model.is_outdated(host)]


def _compare_listings(
    cluster: Cluster, model: Model, items: Sequence[Listing], _timeout: float
) -> Iterator[tuple[Listing, str]]:
    def compare(item: Listing) -> tuple[Listing, str]:
        listing, host = item
        return item, "\n".join(f"`{listing.__name__}` on {host}: {text}" for text in listing(cluster, model, host))

    with ThreadPoolExecutor(len(items) or 1) as pool:
        return pool.map(compare, items)


# New connections.


def _check_only_access(cluster: Cluster, model: Model) -> None:
    """Without descriptors anything may fail, but nothing forbidden may pass."""
    probes = [probe for probe in expectations.probes(model) if cluster.actors[probe.client].has_started()]
    for probe, outcome in _probe(cluster, probes, _FIRST_TIMEOUT).items():
        _assert_permitted(str(probe), expectations.of_probe(model, probe), outcome)


def _try_probes(
    cluster: Cluster, model: Model, opened: dict[Probe, Connection], probes: Sequence[Probe], timeout: float
) -> Iterator[tuple[Probe, str]]:
    """Yield each probe's difference from the model, and add the connections that are worth keeping to `opened`."""
    for probe, outcome in _probe(cluster, probes, timeout).items():
        if probe.protocol == "dns":
            yield probe, _judge_lookup(model, probe, outcome)
        elif difference := judge(str(probe), expectations.of_probe(model, probe), outcome):
            yield probe, difference
        elif "server" in outcome and (probe.client == VISITOR or not probe.entrance):
            exit_host = cluster.host_at[outcome["peer"]] if probe.name in SITES else ""
            yield probe, _judge_source(model, probe, outcome, exit_host)
            opened[probe] = Connection(probe, outcome["server"], outcome["socket"], exit_host)
            opened[probe].may_use_fallback = bool(exit_host) and model.has_outside_fallback(probe.client)


def judge(subject: str, expectation: Expectation, outcome: Outcome) -> str:
    """Return how an outcome differs from the expectation, or "". Raises AssertionError for a forbidden answer."""
    _assert_permitted(subject, expectation, outcome)
    is_right = outcome["server"] in expectation.eligible if "server" in outcome else not expectation.must_answer
    return "" if is_right else f"{subject}: expected {sorted(expectation.eligible) or 'no answer'}, but got {outcome}"


def _assert_permitted(subject: str, expectation: Expectation, outcome: Outcome) -> None:
    if server := outcome.get("server"):
        assert server in expectation.permitted, f"{subject}: {server} has answered, which is forbidden"


def _judge_lookup(model: Model, probe: Probe, outcome: Outcome) -> str:
    count = expectations.instance_count(model, probe)
    addresses = outcome.get("addresses", [])
    may_be_reserved = model.is_secure or not expectations.is_claimed(model, probe)
    if may_be_reserved and not count and addresses == outcome.get("of_service"):
        return ""  # see table/cluster/reserved_names.py and table/held_names.py
    return "" if len(addresses) == count else f"{probe}: expected {count} instances, but got {outcome}"


def _judge_source(model: Model, probe: Probe, outcome: Outcome, exit_host: str) -> str:
    if exit_host:
        hosts = expectations.exit_hosts(model, model.programs[probe.client])
        return "" if exit_host in hosts else f"{probe}: left from {exit_host}, not from {sorted(hosts)}"
    client = model.programs.get(probe.client)
    if client and (client.name == IPV6_NAME) != (probe.name == IPV6_NAME):
        return ""  # the client has no address of the server's family, so the server sees a substitute
    assert outcome["peer"] == outcome["source"], f"{probe}: the server has seen another address: {outcome}"
    return ""


def _probe(cluster: Cluster, probes: Sequence[Probe], timeout: float) -> dict[Probe, Outcome]:
    destinations = {probe: (probe.protocol, _destination(cluster, probe), probe.port) for probe in probes}
    return _ask_clients(cluster, "probe", destinations, timeout)


def _destination(cluster: Cluster, probe: Probe) -> str:
    if probe.protocol == "dns":
        return f"instances.{probe.name}"
    if probe.entrance:
        return cluster.hosts[probe.entrance].address
    return "127.0.0.1" if probe.by_localhost else probe.name


def _ask_clients(cluster: Cluster, method: str, arguments: dict[Probe, Any], timeout: float) -> dict[Probe, Outcome]:
    """Let all clients work at once, each on one batch."""
    batches = defaultdict(list)
    for probe in arguments:
        batches[probe.client].append(probe)
    for client, batch in batches.items():
        cluster.actors[client].send(method, [arguments[probe] for probe in batch], timeout)
    outcomes = {}
    for client, batch in batches.items():
        outcomes.update(zip(batch, cluster.actors[client].receive(), strict=True))
    cluster.probe_count += len(outcomes)
    return outcomes


# Kept connections.


def _usable_connections(model: Model) -> list[Probe]:
    """Leave out those that an outage interrupts: a TCP connection survives that only while it is idle."""

    def is_usable(connection: Connection) -> bool:
        hosts = model.hosts_of(connection)
        if not any(map(model.outage_of, hosts)):
            return True
        return len(hosts) == 1 and connection.probe.protocol == "tcp" and connection.state is State.OPEN

    return [probe for probe, connection in model.connections.items() if is_usable(connection)]


def _try_connections(
    cluster: Cluster, model: Model, probes: Sequence[Probe], timeout: float
) -> Iterator[tuple[Probe, str]]:
    sockets = {probe: model.connections[probe].socket for probe in probes}
    for probe, outcome in _ask_clients(cluster, "reuse", sockets, timeout).items():
        connection = model.connections[probe]
        if difference := judge_connection(model, connection, outcome):
            yield probe, difference
        elif "server" in outcome:  # a UDP socket may have begun a new conversation
            exit_host = cluster.host_at[outcome["peer"]] if probe.name in SITES else ""
            model.connections[probe] = replace(
                connection, server=outcome["server"], exit_host=exit_host, state=State.OPEN
            )
        else:
            del model.connections[probe]


def judge_connection(model: Model, connection: Connection, outcome: Outcome) -> str:
    """Like `judge`, for another request on a kept connection."""
    subject = f"kept {connection.probe} (to {connection.server}, {connection.state.value})"
    if connection.probe.protocol == "udp":
        return judge(subject, expectations.of_udp_socket(model, connection), outcome)
    if outcome.get("error") == "ETIMEDOUT":
        return f"{subject}: hangs"
    if connection.state is State.OPEN:
        assert outcome.get("server") == connection.server, f"{subject}: has broken: {outcome}"
        return ""
    permitted = {connection.server} if connection.state is State.CUT_PENDING else set()
    return judge(subject, Expectation(permitted), outcome)


def _close_other_sockets(cluster: Cluster, model: Model) -> None:
    for client in (VISITOR, *model.programs):
        if cluster.actors[client].has_started():
            kept = [connection.socket for probe, connection in model.connections.items() if probe.client == client]
            cluster.actors[client].call("keep_only", kept)
