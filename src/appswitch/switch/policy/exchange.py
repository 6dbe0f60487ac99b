"""Replicates policy versions between hosts, and validates what other hosts announce.

Each host publishes these *records*, small values in the service table that gossip copies to all hosts ("" is this one):

kind, key               value
policy, ""              a `Head` as a map; 0.2.0 has only "cluster", "has" and "offers"
policy-syncing, ""      True while the host carries no cluster traffic (`router.policy_gate`)
policy-piece, "ID/N"    bytes: piece N of a version that the host offers
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.secure.supervisor import policy_signatures
from appswitch.model.policy.versions import (
    HISTORY_LENGTH,
    MAX_OVERRULED,
    MAX_PACKED_SIZE,
    id_of,
    is_id,
    newest,
    should_offer,
)
from appswitch.switch.policy.history import History
from appswitch.table.store import Table

HEAD, PIECE, SYNCING = "policy", "policy-piece", "policy-syncing"
#: Limits of a `CutReport`, which must fit into a record.
_MAX_LINES, _MAX_LINE_LENGTH = 40, 300
_PIECE_SIZE = 60_000
_PIECE_OFFSETS = range(0, MAX_PACKED_SIZE, _PIECE_SIZE)


class PolicyFailure(NamedTuple):
    """The reason why a host cannot read or save version `id`. `text` completes a sentence that starts "this host"."""

    id: str
    text: str


class CutReport(NamedTuple):
    """The result of `--cut` for version `id` on one host: `ended` connections, and warnings about those left open."""

    id: str
    ended: int
    unjudged: list[str]

    def truncated(self) -> CutReport:
        lines, omitted = self.unjudged[:_MAX_LINES], len(self.unjudged) - _MAX_LINES
        rest = [f"{omitted} more connections: see `appswitch logs` on that host"] if omitted > 0 else []
        return self._replace(unjudged=[line[:_MAX_LINE_LENGTH] for line in lines] + rest)


class Head(NamedTuple):
    """A host's announced policy state. The field names are the keys of the record.

    `has` lists its versions. The last one is in force, and is on its disk unless `failure` names it. `offers` lists
    those whose content it publishes. In a secure cluster, `proofs` has the signatures of the current and offered ones.
    """

    cluster: str
    has: list[str]
    offers: list[str]
    overruled: Sequence[str] = ()
    failure: PolicyFailure | None = None
    cut: CutReport | None = None
    proofs: Mapping[str, bytes] | None = None

    @property
    def current(self) -> str | None:
        return self.has[-1] if self.has else None


def head_of(table: Table, host: str = "") -> Head:
    return _parse_head(table.records.get(HEAD, "", host))


def heads(table: Table) -> dict[str, Head]:
    """Return the policy state of every other host, by name."""
    return {host: _parse_head(value) for host, key, value in table.records.of_kind(HEAD) if host and not key}


def cluster_heads(table: Table, cluster: str) -> dict[str, Head]:
    """Return the states of the other hosts of `cluster`, without unsigned versions if it is secure."""
    matching = {host: head for host, head in heads(table).items() if cluster and head.cluster == cluster}
    if (authority := table.trust.authority()) is None:
        return matching
    proofs = {
        id_: proof
        for head in (head_of(table), *matching.values())
        for id_, proof in (head.proofs or {}).items()
        if policy_signatures.is_valid(authority, id_, proof)
    }

    def proven(ids: list[str]) -> list[str]:
        return [id_ for id_ in ids if id_ in proofs]

    return {
        host: head._replace(has=proven(head.has), offers=proven(head.offers), proofs=proofs)
        for host, head in matching.items()
    }


def _parse_head(record: object) -> Head:
    """Parse a record that may come from another host. Malformed parts are ignored."""
    match record:
        case {"cluster": str(cluster), "has": list(has), "offers": list(offers), **rest}:
            head = Head(cluster, _parse_ids(has), _parse_ids(offers), _parse_ids(rest.get("overruled")))
        case _:
            return Head("", [], [])
    if isinstance(proofs := rest.get("proofs"), dict):
        head = head._replace(proofs={id_: proofs[id_] for id_ in head.has if isinstance(proofs.get(id_), bytes)})
    match rest.get("failure"):
        case [str(id_), str(text), *_]:
            head = head._replace(failure=PolicyFailure(id_, text))
    match rest.get("cut"):
        case [str(id_), int(ended), list(unjudged), *_]:
            head = head._replace(cut=CutReport(id_, ended, list(map(str, unjudged))))
    return head


def _parse_ids(value: object) -> list[str]:
    return newest(filter(is_id, value), HISTORY_LENGTH + MAX_OVERRULED) if isinstance(value, list) else []


def is_syncing(table: Table, host: str = "") -> bool:
    return table.records.get(SYNCING, "", host) is not None


def set_syncing(table: Table, syncing: bool) -> None:
    table.records.put(SYNCING, "", syncing or None)


def fetch(table: Table, heads: dict[str, Head], history: History) -> dict[str, bytes]:
    """Return the offered versions that `history` lacks, by id. Incomplete or unverified ones are left out."""
    wanted = history.retained(id_ for head in heads.values() for id_ in head.offers) - history.packed.keys()
    fetched: dict[str, bytes] = {}
    for host, head in heads.items():
        for id_ in wanted.intersection(head.offers) - fetched.keys():
            pieces = (table.records.get(PIECE, f"{id_}/{number}", host) for number in range(len(_PIECE_OFFSETS)))
            packed = b"".join(piece for piece in pieces if isinstance(piece, bytes))
            with suppress(ValueError):
                is_proven = table.trust.authority() is None or policy_signatures.covers(
                    (head.proofs or {}).get(id_), packed
                )
                if is_proven and len(packed) <= MAX_PACKED_SIZE and id_of(packed) == id_:
                    fetched[id_] = packed
    return fetched


def publish(
    table: Table,
    history: History,
    heads: dict[str, Head],
    failure: PolicyFailure | None,
    cut: CutReport | None,
    *,
    is_admin: bool = False,
) -> None:
    """Announce this host's versions, and offer the content of some. Raises OSError if the table is full.

    An admin host offers all, so that no member can block a version by falsely claiming to offer it.
    """
    previous, own_host = head_of(table), table.policy.access().host

    def is_offered(id_: str) -> bool:
        holders = [host for host, head in heads.items() if id_ in head.has]
        offerers = [host for host, head in heads.items() if id_ in head.offers]
        return is_admin or should_offer(own_host, offering=id_ in previous.offers, holders=holders, offerers=offerers)

    offers = list(filter(is_offered, history.packed)) if history.cluster else []
    for id_ in set(offers) ^ set(previous.offers):
        packed = history.packed[id_] if id_ in offers else b""
        for number, start in enumerate(_PIECE_OFFSETS):
            table.records.put(PIECE, f"{id_}/{number}", packed[start : start + _PIECE_SIZE] or None)
    cut = cut.truncated() if cut else previous.cut
    proofs = {id_: proof for id_, proof in history.proofs.items() if id_ in (*offers, history.current)}
    head = Head(history.cluster, list(history.packed), offers, history.conflicts(), failure, cut, proofs or None)
    put_head(table, head)


def put_head(table: Table, head: Head) -> None:
    table.records.put(HEAD, "", head._asdict())


def member_fields(table: Table, host: str) -> dict[str, object]:
    """Return the policy fields of a row of `appswitch members`. An empty `host` means this host."""
    is_known = table.relay(host) is not None  # nothing is known of a host that is down or runs no switch
    head = head_of(table, host)
    return {
        "policy": head.current,
        "policy_error": head.failure and head.failure._asdict(),
        "policy_cut": head.cut._asdict() if head.cut and head.cut.id == head.current else None,
        "groups_only": is_known and table.policy.access().groups_only(host),
    }
