"""How hosts tell each other of their policies, by records. What another host says is checked here.

policy, ""              a `Head` as a map; 0.2.0 has only "cluster", "has" and "offers"
policy-syncing, ""      True while the host carries no cluster traffic (`router.policy_gate`)
policy-piece, "ID/N"    bytes: piece N of a version that it offers
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.model.policy.versions import KEPT, MAX_OVERRULED, PACKED_MOST, id_of, is_id, is_to_offer, newest
from appswitch.switch.policy import signatures
from appswitch.switch.policy.history import History
from appswitch.table.store import Table

HEAD, PIECE, SYNCING = "policy", "policy-piece", "policy-syncing"
#: Limits of a `CutReport`, which must fit into a record.
_MAX_LINES, _MAX_LINE_LENGTH = 40, 300
_PIECE_SIZE = 60_000
_STARTS = range(0, PACKED_MOST, _PIECE_SIZE)


class Failure(NamedTuple):
    """Why a host cannot read or save a version. `text` continues "this host"."""

    id: str
    text: str


class CutReport(NamedTuple):
    """What `--cut` of a version did on a host."""

    id: str
    ended: int
    unjudged: list[str]

    def shortened(self) -> CutReport:
        lines, more = self.unjudged[:_MAX_LINES], len(self.unjudged) - _MAX_LINES
        rest = [f"{more} more connections: see `appswitch logs` on that host"] if more > 0 else []
        return self._replace(unjudged=[line[:_MAX_LINE_LENGTH] for line in lines] + rest)


class Head(NamedTuple):
    """A host's policy state. The last version that it `has` is in force, and on its disk unless `failure` names it.

    `proofs`: in a secure cluster, of that version and of those that it offers.
    """

    cluster: str
    has: list[str]
    offers: list[str]
    overruled: Sequence[str] = ()
    failure: Failure | None = None
    cut: CutReport | None = None
    proofs: Mapping[str, bytes] | None = None

    @property
    def current(self) -> str | None:
        return self.has[-1] if self.has else None


def head_of(table: Table, host: str = "") -> Head:
    return _head(table.records.get(HEAD, "", host))


def heads(table: Table) -> dict[str, Head]:
    """Of all other hosts."""
    return {host: _head(value) for host, key, value in table.records.of_kind(HEAD) if host and not key}


def others(table: Table, cluster: str) -> dict[str, Head]:
    """Of the hosts whose histories belong to this cluster. In a secure one, only the versions with a proof count."""
    found = {host: head for host, head in heads(table).items() if cluster and head.cluster == cluster}
    if (authority := table.trust.authority()) is None:
        return found
    proofs = {
        id_: proof
        for head in (head_of(table), *found.values())
        for id_, proof in (head.proofs or {}).items()
        if signatures.is_valid(authority, id_, proof)
    }

    def proven(ids: list[str]) -> list[str]:
        return [id_ for id_ in ids if id_ in proofs]

    return {
        host: head._replace(has=proven(head.has), offers=proven(head.offers), proofs=proofs)
        for host, head in found.items()
    }


def _head(record: object) -> Head:
    match record:
        case {"cluster": str(cluster), "has": list(has), "offers": list(offers), **rest}:
            head = Head(cluster, _ids(has), _ids(offers), _ids(rest.get("overruled")))
        case _:
            return Head("", [], [])
    if isinstance(proofs := rest.get("proofs"), dict):
        head = head._replace(proofs={id_: proofs[id_] for id_ in head.has if isinstance(proofs.get(id_), bytes)})
    match rest.get("failure"):
        case [str(id_), str(text), *_]:
            head = head._replace(failure=Failure(id_, text))
    match rest.get("cut"):
        case [str(id_), int(ended), list(unjudged), *_]:
            head = head._replace(cut=CutReport(id_, ended, list(map(str, unjudged))))
    return head


def _ids(value: object) -> list[str]:
    return newest(filter(is_id, value), KEPT + MAX_OVERRULED) if isinstance(value, list) else []


def is_syncing(table: Table, host: str = "") -> bool:
    return table.records.get(SYNCING, "", host) is not None


def set_syncing(table: Table, syncing: bool) -> None:
    table.records.put(SYNCING, "", syncing or None)


def fetch(table: Table, heads: dict[str, Head], history: History) -> dict[str, bytes]:
    """The versions that are missing in the history, as far as all their pieces have come."""
    wanted = history.retained(id_ for head in heads.values() for id_ in head.offers) - history.packed.keys()
    found: dict[str, bytes] = {}
    for host, head in heads.items():
        for id_ in wanted.intersection(head.offers) - found.keys():
            pieces = (table.records.get(PIECE, f"{id_}/{number}", host) for number in range(len(_STARTS)))
            packed = b"".join(piece for piece in pieces if isinstance(piece, bytes))
            with suppress(ValueError):
                is_proven = table.trust.authority() is None or signatures.covers((head.proofs or {}).get(id_), packed)
                if is_proven and len(packed) <= PACKED_MOST and id_of(packed) == id_:
                    found[id_] = packed
    return found


def publish(
    table: Table,
    history: History,
    heads: dict[str, Head],
    failure: Failure | None,
    cut: CutReport | None,
    is_admin: bool = False,
) -> None:
    """Tell what this host has, and offer what falls to it. OSError without room.

    An admin offers everything, so that no member can hold a version back by claiming to offer it.
    """
    before, own = head_of(table), table.policy.access().host
    offers = [
        id_
        for id_ in history.packed
        if history.cluster
        and (
            is_admin
            or is_to_offer(
                own,
                offering=id_ in before.offers,
                holders=[host for host, head in heads.items() if id_ in head.has],
                offerers=[host for host, head in heads.items() if id_ in head.offers],
            )
        )
    ]
    for id_ in set(offers) ^ set(before.offers):
        packed = history.packed[id_] if id_ in offers else b""
        for number, start in enumerate(_STARTS):
            table.records.put(PIECE, f"{id_}/{number}", packed[start : start + _PIECE_SIZE] or None)
    cut = cut.shortened() if cut else before.cut
    proofs = {id_: proof for id_, proof in history.proofs.items() if id_ in (*offers, history.current)}
    put_head(
        table, Head(history.cluster, list(history.packed), offers, history.conflicts(), failure, cut, proofs or None)
    )


def put_head(table: Table, head: Head) -> None:
    table.records.put(HEAD, "", head._asdict())


def of_member(table: Table, host: str) -> dict[str, object]:
    """For `appswitch members`. `host` "": this one."""
    is_heard = table.relay(host) is not None  # of one that is away, or no switch, nothing is known
    head = head_of(table, host)
    return {
        "policy": head.current,
        "policy_error": head.failure and head.failure._asdict(),
        "policy_cut": head.cut._asdict() if head.cut and head.cut.id == head.current else None,
        "groups_only": is_heard and table.policy.access().groups_only(host),
    }
