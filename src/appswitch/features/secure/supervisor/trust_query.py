"""Builds the answer to `appswitch trust`, without secrets: how secure the cluster is, and each host's certificate."""

from contextlib import closing
from typing import Any

from appswitch.cluster import member_list
from appswitch.control.paths import RunDir
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router import connections
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust.ledger import STAGES
from appswitch.features.secure.trust.signing import fingerprint
from appswitch.model import switch_health
from appswitch.table.cluster.trust import PROBLEMS
from appswitch.table.store import Table


def status(
    run_dir: RunDir, membership_path: str, cluster: dict[str, Any] | None, health: switch_health.Health
) -> dict[str, Any]:
    """Return the document. `cluster` is the `cluster` key of `appswitch status`. May raise SwitchError."""
    stored = trust_file.load(membership_path)
    with closing(Table(run_dir.table, readonly=True)) as table:
        current = switch_health.current_members(table.members(), health)
        members = {name: entry for name, entry in current.items() if member_list.is_switch(entry)}
        reports = {host: value for host, _, value in table.records.of_kind(PROBLEMS) if isinstance(value, list)}
    if health.is_router_out:
        reports = {"": [problem.text for problem in health.problems]}
    problems = reports.get("", [])  # in `reports`, this host is named ""
    if cluster is None or stored is None or stored.label != cluster["label"] or not stored.authority:
        off: dict[str, Any] = {"stage": "off", "authority": None, "hosts": [], "clear_connections": None}
        return off | {"problems": problems, "absent": False}
    identity = HostCredentials(membership_path, stored)
    ledger = identity.ledger  # the signed statements about who is a member

    def row(name: str, state: str, key: bytes | None = None) -> dict[str, Any]:
        is_own = name == cluster["name"]
        member = {} if state in ("removed", "away") else members.get(name, {})
        endpoint = ledger.endpoint(key) if key else None
        return {
            "name": name,
            "state": state,
            "fingerprint": key and fingerprint(key),
            "admin": bool(endpoint and endpoint.is_admin),
            "tunnel": (member.get("tunnel") or {}).get("state"),
            "problems": [str(text) for text in reports.get("" if is_own else name, ())] if member else [],
        }

    oldest_first = sorted(ledger.certified(), key=lambda entry: entry.serial)
    newest_by_name = {entry.name: entry for entry in oldest_first} | ledger.members
    hosts = {
        name: row(name, "enrolled" if name in ledger.members else "removed", entry.key)
        for name, entry in newest_by_name.items()
    }
    for name in members.keys() - ledger.members.keys() - {cluster["name"]}:
        if members[name]["state"] != "left":
            hosts[name] = row(name, "waiting")
    away = identity.successions[-1].away if identity.successions else []
    hosts = {name: row(name, "away") for name in away} | hosts
    if identity.is_left_out:
        hosts = {cluster["name"]: row(cluster["name"], "away", identity.host.key) | {"problems": problems}}
    return {
        "stage": STAGES[ledger.stage],
        "authority": fingerprint(ledger.authority.der),
        "hosts": [hosts[name] for name in sorted(hosts)],
        "clear_connections": connections.count_cleartext(run_dir, ledger.authority.network),
        "problems": problems,
        "absent": identity.is_removed_for_absence,
    }
