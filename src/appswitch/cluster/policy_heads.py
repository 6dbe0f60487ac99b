"""Reads and writes each host's *head*, which lists its policy versions, and validates those of other hosts.

Each host publishes these *records*, small values in the service table that gossip copies to all hosts ("" is this one):

kind, key               value
policy, ""              a `Head` as a map
policy-syncing, ""      True while the host carries no cluster traffic (`router.policy_gate`)
policy-piece, "ID/N"    bytes: piece N of a version that the host offers
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from appswitch.model.policy.versions import HISTORY_LENGTH, MAX_OVERRULED, is_id, newest
from appswitch.table.store import Table

HEAD = "policy"
PIECE = "policy-piece"
SYNCING = "policy-syncing"
#: Limits of a `CutReport`, which must fit into a record.
_MAX_LINES = 40
_MAX_LINE_LENGTH = 300

#: Takes the authority's public key, a version's id and its proof, and returns whether that authority has signed it.
VerifyProof = Callable[[bytes, str, bytes], bool]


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
        lines = self.unjudged[:_MAX_LINES]
        omitted = len(self.unjudged) - _MAX_LINES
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


def cluster_heads(table: Table, cluster: str, verify: VerifyProof) -> dict[str, Head]:
    """Return the states of the other hosts of `cluster`, without unsigned versions if it is secure."""
    matching = {host: head for host, head in heads(table).items() if cluster and head.cluster == cluster}
    if (authority := table.trust.authority()) is None:
        return matching
    proofs = {
        id_: proof
        for head in (head_of(table), *matching.values())
        for id_, proof in (head.proofs or {}).items()
        if verify(authority, id_, proof)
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


def put_head(table: Table, head: Head) -> None:
    table.records.put(HEAD, "", head._asdict())
