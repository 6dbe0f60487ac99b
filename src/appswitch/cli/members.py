"""`appswitch members`: the hosts of the cluster."""

from __future__ import annotations

from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.main import show, warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Values
from appswitch.cli.output import age_since, report

_HEADER = ("NAME", "ADDRESS", "STATE", "SINCE", "SERVICES", "PROGRAMS", "VERSION", "KIND", "TAGS", "POLICY", "GATEWAY")


def main(values: Values) -> int:
    found = ask(values, {"op": "members"})
    if not found and values.one("--output") != "json":
        return show("This switch is not in a cluster.")
    rows = [
        (
            row["name"],
            row["address"],
            row["state"] + (",drained" if row.get("drained") else ""),
            age_since(row["since"]),
            row["services"],
            row["programs"],
            row["version"],
            row["kind"],
            [f"{key}={value}" for key, value in row["tags"].items()],
            "groups only" if row.get("groups_only") else _policy(row),
            row.get("gateway"),
        )
        for row in found
    ]
    if any(row.get("policy") for row in found) and any(row.get("groups_only") for row in found):
        warn("a host supports only groups: between it and the others, the policy and the groups must both allow")
    return report(values, found, _HEADER, rows)


def _policy(row: dict[str, Any]) -> str | None:
    return f"{row['policy'] or '-'} (error: see status)" if row.get("policy_error") else row.get("policy")


COMMAND = Command(
    "members",
    "[OPTIONS]",
    "List the cluster's hosts as this one sees them: alive, suspect (not answering), failed or left.",
    (OUTPUT, RUN_DIR),
    main,
    """
JSON: [{name, address, port (of its gossip), state, since (ISO 8601: of the state), services, programs (counts),
own (is it this host?), version (of AppSwitch), kind (switch or serf), tags (Serf's, by name), policy (the id of the
one in force there, or null), policy_error: {id, text} or null, policy_cut: {id, ended, unjudged} or null,
drained (by `drain --host`), standby (its switch is down, but programs wait for the next),
groups_only (its version has no policies), gateway: [ingress, egress]}]; empty when the
switch is in no cluster. Of kind serf are members of the Serf cluster of `up --serf` that are not switches of this
cluster; they have neither services nor programs (null).""",
)
