"""Converts the results of the switch's queries to Prometheus metrics (docs/reference/api.md), and formats them as text.

No label contains a tag, a user, a command or an address.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from appswitch.control.requests import GetFlowTotals, GetStatus, ListMembers, ListServices
from appswitch.model import switch_health
from appswitch.model.apps import app_tags
from appswitch.model.policy.versions import number_of
from appswitch.model.secure import tunnel_health
from appswitch.switch.api.routes import Ask
from appswitch.table.telemetry.counters import DESCRIPTIONS
from appswitch.table.telemetry.flows import OTHER

PATH = "/metrics"
OPENMETRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"
PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
#: The maximum number of services with their own series. The rest, and unnamed services, are counted as `OTHER`.
MAX_SERVICES = 500

Row = Mapping[str, Any]


class Sample(NamedTuple):
    labels: dict[str, str]
    value: float
    suffix: str = ""  # appended to the name of a histogram


class Family(NamedTuple):
    """A metric and its samples. `name` omits the prefix `appswitch_`, and the suffix `_total` of a counter."""

    name: str
    kind: str
    help_text: str
    samples: list[Sample]


def _counters_by_label(prefix: str, label_values: str) -> dict[str, str]:
    """Map each of the space-separated label values to the name of its counter, which is `prefix` plus the value."""
    return {label_value: prefix + label_value for label_value in label_values.split()}


#: Counters that are combined into one metric: (name, help text, label, {label value: counter name}). Every other
#: counter becomes a metric with its own name.
_COUNTER_GROUPS = (
    ("connections", "Connections that programs made.", "transport", _counters_by_label("", "unix tcp remote egress")),
    ("refusals", "Connects and datagrams refused.", "reason", {"policy": "denied", "no_listener": "refused"}),
    (
        "dns_queries",
        "DNS queries of programs.",
        "result",
        _counters_by_label("dns_", "answered cached forwarded failed"),
    ),
    (
        "header_rejections",
        "Connections from the network that were closed for lack of a valid header, which proves a client's identity.",
        "reason",
        _counters_by_label("header_", "missing timeout malformed forged misdirected stale replayed"),
    ),
    (
        "datagram_rejections",
        "Invalid datagrams from the network that were dropped.",
        "reason",
        _counters_by_label("udp_", "too_long malformed forged stale replayed misdirected"),
    ),
    (
        "gossip_rejections",
        "Gossip that was refused because it was invalid, or because this host was busy.",
        "reason",
        _counters_by_label("gossip_", "wrong_key unsealed foreign_cluster malformed oversized incompatible busy"),
    ),
)
_MEMBER_STATES = ("alive", "suspect", "failed", "left", switch_health.UNKNOWN)


def collect(ask: Ask) -> list[Family]:
    status = ask(GetStatus())
    members = ask(ListMembers()) if status["cluster"] else []
    return families(status, members, ask(ListServices()), ask(GetFlowTotals()))


def families(status: Row, members: list[Row], services: list[Row], totals: list[Row]) -> list[Family]:
    cluster = status["cluster"]
    local_services = [row for row in services if not cluster or row["host"] == cluster["name"]]
    return [
        *_switch_metrics(status),
        *_health_metrics(status["health"], status["warnings"]),
        *_policy_metrics(status["policy"]),
        *(_cluster_metrics(cluster, members) if cluster else ()),
        _instances(local_services),
        _gateway_connections(status["gateway_connections"]),
        *_flow_metrics(totals),
        *_counter_metrics(status["counters"]),
    ]


def _gauge(name: str, help_text: str, value: float) -> Family:
    return Family(name, "gauge", help_text, [Sample({}, value)])


def _switch_metrics(status: Row) -> Iterator[Family]:
    build = {"version": status["version"], "core": "compiled" if status["core"]["compiled"] else "python"}
    yield Family("build_info", "gauge", "The version of the switch, and which core it uses.", [Sample(build, 1)])
    yield _gauge("uptime_seconds", "Time since the switch came up.", status["uptime_s"])
    yield _gauge("workers", "Processes that answer trapped calls.", status["workers"])
    yield _gauge("programs", "Programs under the switch.", status["programs"])
    help_text = "Programs that stalled a worker, and now have their own so that they delay no others."
    yield _gauge("fenced_programs", help_text, len(status["fenced"]))
    help_text = "Programs of an earlier switch that this one could not adopt, and that have no network."
    yield _gauge("unserved_programs", help_text, len(status["unserved"]))
    yield _gauge("injected_faults_in_force", "Injected faults that have not ended.", len(status["injected_faults"]))
    yield Family("restarts", "counter", "Restarts of the switch's processes.", [Sample({}, status["restarts"])])


def _health_metrics(health: Row, warnings: list[str]) -> Iterator[Family]:
    yield _gauge("live", "0 while the switch has a problem that restarting a process cures.", int(health["live"]))
    yield _gauge("ready", "0 while a fault of this host keeps the switch from serving.", int(health["ready"]))
    counts = Counter(problem["kind"] for problem in health["problems"])
    samples = [Sample({"kind": kind}, counts[kind]) for kind in switch_health.KINDS]
    yield Family("problems", "gauge", "Problems that the status lists.", samples)
    yield _gauge("warnings", "Warnings that the status lists.", len(warnings))
    states = health["processes"]
    samples = [Sample({"role": role}, int(state == switch_health.SERVING)) for role, state in sorted(states.items())]
    yield Family("process_up", "gauge", "1 for each process that should run and serves, or else 0.", samples)


def _policy_metrics(policy: Row) -> Iterator[Family]:
    version = number_of(policy["id"]) if policy["id"] else 0
    yield _gauge("policy_version", "Number of the policy in force; 0 if none was applied.", version)
    yield _gauge("policy_conflicts", "Policies overruled by one applied elsewhere.", len(policy["overruled"]))
    yield _gauge("policy_error", "1 if this host cannot read or save the newest policy.", int(bool(policy["error"])))
    yield _gauge("policy_synced", "0 while this host waits for the cluster's policy.", int(policy["synced"]))


def _cluster_metrics(cluster: Row, members: list[Row]) -> Iterator[Family]:
    counts = Counter(row["state"] for row in members)
    samples = [Sample({"state": state}, counts[state]) for state in _MEMBER_STATES]
    yield Family("cluster_members", "gauge", "Hosts of the cluster, as this one sees them.", samples)
    tunnels = Counter(row["tunnel"]["state"] for row in members if row.get("tunnel"))
    samples = [Sample({"state": state}, tunnels[state]) for state in tunnel_health.STATES]
    yield Family("cluster_tunnels", "gauge", "Hosts of a secure cluster, by the state of their tunnel.", samples)
    failures = Counter(row["tunnel"].get("fault") for row in members if row.get("tunnel") and row["state"] != "left")
    samples = [Sample({"reason": failure}, failures[failure]) for failure in tunnel_health.FAILURES]
    yield Family("cluster_tunnel_faults", "gauge", "Hosts of a secure cluster, by the fault of their tunnel.", samples)
    if cluster.get("key"):
        help_text = "Fraction of its encryption limit that the cluster's key has used."
        yield _gauge("key_wear_ratio", help_text, cluster["key"]["worn"])


def _instances(instances: list[Row]) -> Family:
    states = [(app_tags.row_label(row), row["state"]) for row in instances]
    named = set(sorted({label for label, _ in states if label})[:MAX_SERVICES])
    counts = Counter((label if label in named else OTHER, state) for label, state in states)
    samples = [Sample({"service": name, "state": state}, count) for (name, state), count in sorted(counts.items())]
    return Family("service_instances", "gauge", "Instances on this host.", samples)


def _gateway_connections(counts: Mapping[str, int]) -> Family:
    samples = [Sample({"direction": direction}, count) for direction, count in counts.items()]
    help_text = "Open TCP connections whose data this host's gateway process copies."
    return Family("gateway_connections", "gauge", help_text, samples)


def _flow_metrics(totals: list[Row]) -> Iterator[Family]:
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


def _counter_metrics(counts: Mapping[str, int]) -> Iterator[Family]:
    ungrouped = dict(DESCRIPTIONS)
    for name, help_text, label, sources in _COUNTER_GROUPS:
        samples = [Sample({label: value}, counts[key]) for value, key in sources.items()]
        yield Family(name, "counter", help_text, samples)
        for key in sources.values():
            del ungrouped[key]
    for name, help_text in ungrouped.items():
        yield Family(name, "counter", f"{help_text[0].upper()}{help_text[1:]}.", [Sample({}, counts[name])])


def media_type(accept: str) -> str:
    """Choose OpenMetrics if the client accepts it, as Prometheus does. Others, such as promtool, get the old format."""
    return OPENMETRICS if "application/openmetrics-text" in accept.lower() else PROMETHEUS


def render(metrics: list[Family], content_type: str) -> str:
    lines = []
    for family in metrics:
        base = f"appswitch_{family.name}"
        series = f"{base}_total" if family.kind == "counter" else base
        name = base if content_type == OPENMETRICS else series
        lines += [f"# HELP {name} {family.help_text}", f"# TYPE {name} {family.kind}"]
        if content_type == OPENMETRICS and (unit := base.rpartition("_")[2]) in ("seconds", "ratio"):
            lines.append(f"# UNIT {name} {unit}")
        for labels, value, suffix in family.samples:
            pairs = ",".join(f'{key}="{_escape_label(label_value)}"' for key, label_value in labels.items())
            lines.append(f"{series}{suffix}{{{pairs}}} {value}" if pairs else f"{series} {value}")
    return "\n".join([*lines, "# EOF\n" if content_type == OPENMETRICS else ""])


def _escape_label(label_value: str) -> str:
    return label_value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
