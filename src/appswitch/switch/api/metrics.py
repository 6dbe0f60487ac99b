"""The metrics (docs/metrics.md), made from the listings. No label holds a tag, a user, a command or an address."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from appswitch.control.requests import GetFlowTotals, GetStatus, ListMembers, ListServices
from appswitch.model import app_tags
from appswitch.model.policy.versions import number_of
from appswitch.switch.api.routes import Ask
from appswitch.table.counters import MEANING
from appswitch.table.flows import OTHER

PATH = "/metrics"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
#: So many services have series of their own. The others, and those without a name, count as `OTHER`.
SERVICES = 500

Row = Mapping[str, Any]


class Sample(NamedTuple):
    """`suffix` follows the name of a histogram."""

    labels: dict[str, str]
    value: float
    suffix: str = ""


class Family(NamedTuple):
    """`name` lacks `appswitch_`, and a counter's `_total`."""

    name: str
    kind: str
    meaning: str
    samples: list[Sample]


def _prefixed(prefix: str, words: str) -> dict[str, str]:
    return {word: prefix + word for word in words.split()}


#: Counters that make one metric: its name, meaning and label, and the counter for each value of the label.
#: Every other counter is a metric by its own name.
_GROUPS = (
    ("connections", "Connections that programs made.", "transport", _prefixed("", "unix tcp remote egress")),
    ("refusals", "Connects and datagrams refused.", "reason", {"policy": "denied", "no_listener": "refused"}),
    ("dns_queries", "DNS queries of programs.", "result", _prefixed("dns_", "answered cached forwarded failed")),
    (
        "header_rejections",
        "Incoming connections from other hosts closed because of their header.",
        "reason",
        _prefixed("header_", "missing timeout malformed forged misdirected stale replayed"),
    ),
    (
        "datagram_rejections",
        "Incoming datagrams from other hosts dropped.",
        "reason",
        _prefixed("udp_", "too_long malformed forged stale replayed misdirected"),
    ),
    (
        "gossip_rejections",
        "Gossip refused.",
        "reason",
        _prefixed("gossip_", "wrong_key unsealed foreign_cluster malformed oversized incompatible busy"),
    ),
)
_MEMBER_STATES = ("alive", "suspect", "failed", "left")


def collect(ask: Ask) -> list[Family]:
    status = ask(GetStatus())
    members = ask(ListMembers()) if status["cluster"] else []
    return families(status, members, ask(ListServices()), ask(GetFlowTotals()))


def families(status: Row, members: list[Row], services: list[Row], totals: list[Row]) -> list[Family]:
    cluster = status["cluster"]
    own = [row for row in services if not cluster or row["host"] == cluster["name"]]
    return [
        *_of_switch(status),
        *_of_policy(status["policy"]),
        *(_of_cluster(cluster, members) if cluster else ()),
        _instances(own),
        _gateway_connections(status["gateway_connections"]),
        *_of_flows(totals),
        *_of_counters(status["counters"]),
    ]


def _gauge(name: str, meaning: str, value: float) -> Family:
    return Family(name, "gauge", meaning, [Sample({}, value)])


def _of_switch(status: Row) -> Iterator[Family]:
    build = {"version": status["version"], "core": "compiled" if status["core"]["compiled"] else "python"}
    yield Family("build_info", "gauge", "The version of the switch, and which core it uses.", [Sample(build, 1)])
    yield _gauge("uptime_seconds", "Time since the switch came up.", status["uptime_s"])
    yield _gauge("workers", "Processes that answer trapped calls.", status["workers"])
    yield _gauge("programs", "Programs under the switch.", status["programs"])
    yield _gauge("fenced_programs", "Programs that stalled a worker, and now have their own.", len(status["fenced"]))
    yield _gauge("unserved_programs", "Programs that have outlived their switch.", len(status["unserved"]))
    yield Family("restarts", "counter", "Restarts of the switch's processes.", [Sample({}, status["restarts"])])


def _of_policy(policy: Row) -> Iterator[Family]:
    version = number_of(policy["id"]) if policy["id"] else 0
    yield _gauge("policy_version", "Number of the policy in force; 0 if none was applied.", version)
    yield _gauge("policy_conflicts", "Policies overruled by one applied elsewhere.", len(policy["overruled"]))
    yield _gauge("policy_error", "1 if this host cannot read or save the newest policy.", int(bool(policy["error"])))
    yield _gauge("policy_synced", "0 while this host waits for the cluster's policy.", int(policy["synced"]))


def _of_cluster(cluster: Row, members: list[Row]) -> Iterator[Family]:
    counts = Counter(row["state"] for row in members)
    samples = [Sample({"state": state}, counts[state]) for state in _MEMBER_STATES]
    yield Family("cluster_members", "gauge", "Hosts of the cluster, as this one sees them.", samples)
    tunnels = Counter(row["tunnel"]["state"] for row in members if row.get("tunnel"))
    samples = [Sample({"state": state}, tunnels[state]) for state in ("up", "down", "unknown")]
    yield Family("cluster_tunnels", "gauge", "Hosts of a secure cluster, by the state of their tunnel.", samples)
    if cluster.get("key"):
        yield _gauge(
            "key_wear_ratio",
            "Fraction of its encryption limit that the cluster's key has used.",
            cluster["key"]["worn"],
        )


def _instances(instances: list[Row]) -> Family:
    states = [(app_tags.row_label(row), row["state"]) for row in instances]
    named = set(sorted({label for label, _ in states if label})[:SERVICES])
    counts = Counter((label if label in named else OTHER, state) for label, state in states)
    samples = [Sample({"service": name, "state": state}, count) for (name, state), count in sorted(counts.items())]
    return Family("service_instances", "gauge", "Instances on this host.", samples)


def _gateway_connections(counts: Mapping[str, int]) -> Family:
    samples = [Sample({"direction": direction}, count) for direction, count in counts.items()]
    return Family("gateway_connections", "gauge", "Open TCP connections that this host's gateway carries.", samples)


def _of_flows(totals: list[Row]) -> Iterator[Family]:
    counts = [Sample({"service": row["service"], "verdict": row["verdict"]}, row["count"]) for row in totals]
    yield Family("flows", "counter", "Connects and conversations of this host's clients.", counts)
    times = [sample for row in totals if row["verdict"] == "allowed" for sample in _histogram(row)]
    yield Family("flow_setup_seconds", "histogram", "Time that the switch took to set up an allowed flow.", times)


def _histogram(row: Row) -> Iterator[Sample]:
    labels = {"service": row["service"]}
    for bound, count in row["buckets"]:
        yield Sample(labels | {"le": repr(float(bound))}, count, "_bucket")
    yield Sample(labels | {"le": "+Inf"}, row["timed"], "_bucket")
    yield Sample(labels, row["timed"], "_count")
    yield Sample(labels, row["setup_sum_s"], "_sum")


def _of_counters(counts: Mapping[str, int]) -> Iterator[Family]:
    rest = dict(MEANING)
    for name, meaning, label, sources in _GROUPS:
        yield Family(name, "counter", meaning, [Sample({label: value}, counts[key]) for value, key in sources.items()])
        for key in sources.values():
            del rest[key]
    for name, meaning in rest.items():
        yield Family(name, "counter", f"{meaning[0].upper()}{meaning[1:]}.", [Sample({}, counts[name])])


def media_type(accept: str) -> str:
    """OpenMetrics for who asks for it, as Prometheus does. Other tools, promtool among them, read the older text."""
    return OPENMETRICS if "application/openmetrics-text" in accept.lower() else PROMETHEUS


def text(found: list[Family], kind: str) -> str:
    """In the format of this media type."""
    lines = []
    for family in found:
        base = f"appswitch_{family.name}"
        series = f"{base}_total" if family.kind == "counter" else base
        name = base if kind == OPENMETRICS else series
        lines += [f"# HELP {name} {family.meaning}", f"# TYPE {name} {family.kind}"]
        if kind == OPENMETRICS and (unit := base.rpartition("_")[2]) in ("seconds", "ratio"):
            lines.append(f"# UNIT {name} {unit}")
        for labels, value, suffix in family.samples:
            pairs = ",".join(f'{key}="{_escaped(word)}"' for key, word in labels.items())
            lines.append(f"{series}{suffix}{{{pairs}}} {value}" if pairs else f"{series} {value}")
    return "\n".join([*lines, "# EOF\n" if kind == OPENMETRICS else ""])


def _escaped(word: str) -> str:
    return word.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
