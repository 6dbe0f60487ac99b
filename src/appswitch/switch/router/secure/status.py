"""The answer to `appswitch trust`, from the trust file and the table. It has no secrets."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.switch import member_list, trust_file
from appswitch.switch.router.secure import connections
from appswitch.switch.router.secure.identity import Identity
from appswitch.table.store import Table
from appswitch.table.trust import PROBLEMS
from appswitch.trust.ledger import STAGES
from appswitch.trust.signing import fingerprint


def status(run_dir: RunDir, memory: str, cluster: dict[str, Any] | None) -> dict[str, Any]:
    """`cluster`: as in `status`. Raises SwitchError."""
    stored = trust_file.load(memory)
    with closing(Table(run_dir.table, readonly=True)) as table:
        members = {name: one for name, one in table.members().items() if member_list.is_switch(one)}
        reports = {host: value for host, _, value in table.records.of_kind(PROBLEMS) if isinstance(value, list)}
    if cluster is None or stored is None or stored.label != cluster["label"] or not stored.authority:
        return {
            "stage": "off",
            "authority": None,
            "hosts": [],
            "clear_connections": None,
            "problems": reports.get("", []),
        }
    ledger = Identity(memory, stored).ledger

    def row(name: str, state: str, key: bytes | None = None) -> dict[str, Any]:
        own = name == cluster["name"]
        member = {} if state == "removed" else members.get(name, {})
        place = ledger.endpoint(key) if key else None
        return {
            "name": name,
            "state": state,
            "fingerprint": key and fingerprint(key),
            "admin": bool(place and place.is_admin),
            "tunnel": (member.get("tunnel") or {}).get("state"),
            "problems": [str(text) for text in reports.get("" if own else name, ())] if member else [],
        }

    last = {one.name: one for one in sorted(ledger.certified(), key=lambda one: one.serial)} | ledger.members
    hosts = {
        name: row(name, "enrolled" if name in ledger.members else "removed", one.key) for name, one in last.items()
    }
    for name in members.keys() - ledger.members.keys() - {cluster["name"]}:
        if members[name]["state"] != "left":
            hosts[name] = row(name, "waiting")
    return {
        "stage": STAGES[ledger.stage],
        "authority": fingerprint(ledger.authority.der),
        "hosts": [hosts[name] for name in sorted(hosts)],
        "clear_connections": connections.count_clear(run_dir),
        "problems": reports.get("", []),
    }
