"""Compares the JSON of a host's listings with the model.

Each function yields the differences that may end by themselves, and asserts what must hold at once.
"""

from collections import Counter
from collections.abc import Iterator

from support.switch import Row
from system.mixed.cluster import Cluster
from system.mixed.expectations import PROTOCOLS
from system.mixed.model import GATEWAYS, HOSTS, Model

#: The model does not tell these states apart, because they depend on timing.
_EQUIVALENT_STATES = {"slow": "up", "starting": "unhealthy"}


def ps(cluster: Cluster, model: Model, host: str) -> Iterator[str]:
    rows = {row["pid"]: row for row in cluster.listing(host, "ps") if not _announces_readiness(row)}
    for program in model.programs_on(host):
        row = rows.pop(cluster.actors[program.id].pid, None)
        assert row, f"`ps` on {host} lacks {program.id}"
        cluster.numbers.setdefault(row["pid"], row["id"])
        allow_list = set(row["allow_list"]) if "allow_list" in row else None
        listed = (row["name"], row["generator"], _own_tags(row), allow_list)
        expected = (program.name, program.generator, program.tag_list, program.allow_list)
        assert listed == expected, f"`ps` on {host} shows {program.id} as {listed}, not {expected}"
        if row.get("problem") and program.is_listening and model.state_of(program) != "denied":
            yield f"{program.id} has a problem: {row['problem']}"
    for row in rows.values():
        yield f"a program that has ended is listed: {row}"


def services(cluster: Cluster, model: Model, host: str) -> Iterator[str]:
    expected: Counter[tuple[object, ...]] = Counter()
    for program in model.programs.values():
        state = model.state_of(program)
        is_visible = program.host == host or (model.in_contact(host, program.host) and state != "denied")
        if program.is_listening and is_visible:
            for protocol in PROTOCOLS:
                expected[program.host, program.name, program.port, protocol, state, *program.tag_list] += 1
    listed: Counter[tuple[object, ...]] = Counter()
    for row in cluster.listing(host, "services"):
        if not _announces_readiness(row):
            state = _EQUIVALENT_STATES.get(row["state"], row["state"])
            listed[row["host"], row["name"], row["port"], row["protocol"], state, *_own_tags(row)] += 1
    yield from (f"lacks {row}" for row in expected - listed)
    yield from (f"should not have {row}" for row in listed - expected)


def members(cluster: Cluster, model: Model, host: str) -> Iterator[str]:
    listed = sorted(
        (row["name"], row["drained"], bool(row["gateway"]), _version_of(row["policy"]))
        for row in cluster.listing(host, "members")
        if row["state"] == "alive"
    )
    expected = [
        (other, other in model.drained_hosts, other in GATEWAYS, model.policy_version)
        for other in HOSTS
        if model.in_contact(host, other)
    ]
    if listed != expected:
        yield f"(name, drained, gateway, policy) of the live members are {listed}, not {expected}"


def status(cluster: Cluster, model: Model, host: str) -> Iterator[str]:
    report = cluster.listing(host, "status")
    faults = {fault["to"] for fault in report.get("injected_faults", ())}
    assert faults == model.faults[host], f"{host} has faults for {faults}, not for {model.faults[host]}"
    if not report["health"]["ready"]:
        yield f"the switch is not ready: {report['problems']}"
    elif model.outage is None:
        expected = list(_expected_problems(model, host))
        yield from (problem for problem in report["problems"] if not any(words in problem for words in expected))


def _expected_problems(model: Model, host: str) -> Iterator[str]:
    """Yield some words of each problem that `status` has a reason to report."""
    states = set(map(model.state_of, model.programs.values()))
    if states - {"up"}:
        yield "not up"
    if "denied" in states:
        yield "the policy reserves"
    if host in model.drained_hosts:
        yield "host is drained"
    if any(program.published_at and not program.is_listening for program in model.programs_on(host)):
        yield "published port"


def _own_tags(row: Row) -> list[str]:
    return sorted(tag for tag in row["tags"] if not tag.startswith("app."))


def _announces_readiness(row: Row) -> bool:
    return ".ready." in (row["name"] or "")


def _version_of(policy_id: str | None) -> int:
    return int(policy_id.partition("-")[0]) if policy_id else 0
