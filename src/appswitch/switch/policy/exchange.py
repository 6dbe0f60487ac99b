"""Transfers the text of policy versions between hosts, in pieces, and announces this host's versions.

`cluster/policy_heads.py` describes the records.
"""

from contextlib import suppress

from appswitch.cluster.policy_heads import PIECE, CutReport, Head, PolicyFailure, head_of, put_head
from appswitch.model.policy.versions import (
    MAX_PACKED_SIZE,
    id_of,
    should_offer,
)
from appswitch.switch.api import documents
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.policy.history import History
from appswitch.table.store import Table

_PIECE_SIZE = 60_000
_PIECE_OFFSETS = range(0, MAX_PACKED_SIZE, _PIECE_SIZE)


def fetch(table: Table, heads: dict[str, Head], history: History, security: PolicySecurity) -> dict[str, bytes]:
    """Return the offered versions that `history` lacks, by id. Incomplete or unverified ones are left out."""
    wanted = history.retained(id_ for head in heads.values() for id_ in head.offers) - history.packed.keys()
    fetched: dict[str, bytes] = {}
    for host, head in heads.items():
        for id_ in wanted.intersection(head.offers) - fetched.keys():
            pieces = (table.records.get(PIECE, f"{id_}/{number}", host) for number in range(len(_PIECE_OFFSETS)))
            packed = b"".join(piece for piece in pieces if isinstance(piece, bytes))
            with suppress(ValueError):
                is_proven = table.trust.authority() is None or security.covers((head.proofs or {}).get(id_), packed)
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
    previous = head_of(table)
    own_host = table.policy.access().host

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


def member_fields(table: Table, host: str) -> documents.MemberPolicy:
    """Return the policy fields of a row of `appswitch members`. An empty `host` means this host."""
    head = head_of(table, host)
    return {
        "policy": head.current,
        "policy_error": head.failure and head.failure._asdict(),
        "policy_cut": head.cut._asdict() if head.cut and head.cut.id == head.current else None,
        "groups_only": False,
    }
