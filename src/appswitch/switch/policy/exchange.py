"""How hosts tell each other of their policies, by records. What another host says is checked here.

policy, ""              {"cluster": label, "has": [id, ...], "offers": [id, ...]}; the last that it has is in force
policy-piece, "ID/N"    bytes: piece N of a version that it offers
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from appswitch.model.policy_versions import PACKED_MOST, id_of, is_id, is_to_offer, newest
from appswitch.switch.policy.history import History
from appswitch.table.store import Table

HEAD, PIECE = "policy", "policy-piece"
_PIECE_SIZE = 60_000
_STARTS = range(0, PACKED_MOST, _PIECE_SIZE)


class Head(NamedTuple):
    cluster: str
    has: list[str]
    offers: list[str]

    @property
    def current(self) -> str | None:
        return self.has[-1] if self.has else None


def head_of(table: Table, host: str = "") -> Head:
    return _head(table.records.get(HEAD, "", host))


def others(table: Table, cluster: str) -> dict[str, Head]:
    """Of the hosts whose histories belong to this cluster."""
    heads = {host: _head(value) for host, key, value in table.records.of_kind(HEAD) if host and not key}
    return {host: head for host, head in heads.items() if cluster and head.cluster == cluster}


def _head(told: object) -> Head:
    match told:
        case {"cluster": str(cluster), "has": list(has), "offers": list(offers)}:
            return Head(cluster, newest(filter(is_id, has)), newest(filter(is_id, offers)))
    return Head("", [], [])


def fetch(table: Table, heads: dict[str, Head], known: Collection[str]) -> dict[str, bytes]:
    """The versions that are missing here, as far as all their pieces have come."""
    wanted = set(newest([*known, *(id_ for head in heads.values() for id_ in head.offers)])) - set(known)
    found: dict[str, bytes] = {}
    for host, head in heads.items():
        for id_ in wanted.intersection(head.offers) - found.keys():
            pieces = (table.records.get(PIECE, f"{id_}/{number}", host) for number in range(len(_STARTS)))
            packed = b"".join(piece for piece in pieces if isinstance(piece, bytes))
            with suppress(ValueError):
                if len(packed) <= PACKED_MOST and id_of(packed) == id_:
                    found[id_] = packed
    return found


def publish(table: Table, history: History, heads: dict[str, Head]) -> None:
    """Tell what this host has, and offer what falls to it. OSError without room."""
    before, own = head_of(table), table.policy.access().host
    offers = [
        id_
        for id_ in history.packed
        if history.cluster
        and is_to_offer(
            own,
            offering=id_ in before.offers,
            holders=[host for host, head in heads.items() if id_ in head.has],
            offerers=[host for host, head in heads.items() if id_ in head.offers],
        )
    ]
    for id_ in set(offers) ^ set(before.offers):
        packed = history.packed[id_] if id_ in offers else b""
        for number, start in enumerate(_STARTS):
            table.records.put(PIECE, f"{id_}/{number}", packed[start : start + _PIECE_SIZE] or None)
    table.records.put(HEAD, "", Head(history.cluster, list(history.packed), offers)._asdict())


def of_member(table: Table, host: str) -> dict[str, object]:
    """For `appswitch members`. `host` "": this one."""
    is_heard = table.relay(host) is not None  # of one that is away, or no switch, nothing is known
    return {"policy": head_of(table, host).current, "groups_only": is_heard and table.policy.access().groups_only(host)}
