"""The file that keeps a policy's versions over the end of the switch and of the host."""

from __future__ import annotations

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.linux.storage import write_atomically
from appswitch.model.policy.versions import MAX_ANCESTORS, Version, conflicts, id_of, newest, overruled

_FORMAT = 1


class History(NamedTuple):
    """`cluster`: the label of the one that it belongs to, or "". `packed`: the versions by id, the oldest first.

    `proofs`: by id, in a secure cluster (`signatures`).
    """

    cluster: str
    packed: dict[str, bytes]
    proofs: Mapping[str, bytes] = MappingProxyType({})

    @property
    def current(self) -> str | None:
        return next(reversed(self.packed), None)

    def version(self, id_: str) -> Version:
        return Version.unpack(self.packed[id_])

    def merged(self, more: dict[str, bytes]) -> History:
        both = self.packed | more
        ordered = History(self.cluster, {id_: both[id_] for id_ in newest(both, len(both))})
        retained = ordered.retained()
        kept = {id_: packed for id_, packed in ordered.packed.items() if id_ in retained}
        return History(self.cluster, kept, {id_: proof for id_, proof in self.proofs.items() if id_ in kept})

    def retained(self, others: Iterable[str] = ()) -> set[str]:
        """Which of its own versions and these others it should hold: the newest, and the overruled."""
        ids = [*self.packed, *others]
        return {*newest(ids), *self.overruled(ids)}

    def overruled(self, ids: Iterable[str]) -> list[str]:
        return overruled(ids, self.current, self.version(self.current).ancestors) if self.current else []

    def conflicts(self) -> list[str]:
        losers = {id_: self.version(id_) for id_ in self.overruled(self.packed)}
        return conflicts(losers, self.version(self.current)) if losers and self.current else []

    def lineage(self) -> list[str]:
        """The ancestors of the next version."""
        earlier = [ancestor for id_ in self.packed for ancestor in self.version(id_).ancestors or ()]
        return newest([*self.packed, *earlier], MAX_ANCESTORS)


def path_beside(memory: str) -> str:
    """`memory`: the file that keeps the cluster (`membership.memory_path`)."""
    before, _, after = memory.rpartition("cluster")
    return f"{before}policy{after}"


def load(path: str) -> History:
    """An empty one when there is no file. SwitchError."""
    remedy = "restore it from a backup or from another member, or remove it and apply the policy again"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which keeps the policy, belongs to another user: {remedy}")
            kept = json.load(file)
        if kept["format"] != _FORMAT:
            raise SwitchError(f"{path} keeps the policy of a later version of AppSwitch: use that version")
        proofs = {id_: b64decode(proof) for id_, proof in dict(kept.get("proofs", {})).items()}
        return History(str(kept["cluster"]), {}, proofs).merged(
            {id_of(each): each for each in map(b64decode, kept["versions"])}
        )
    except OSError as error:
        if not os.path.lexists(path):
            return History("", {})
        raise SwitchError(f"cannot read {path}, which keeps the policy ({error.strerror}): {remedy}") from None
    except (ValueError, KeyError, TypeError, RecursionError):
        raise SwitchError(f"{path}, which keeps the policy, is damaged: {remedy}") from None


def save(path: str, history: History) -> None:
    """It is on the disk, whole, when this returns. OSError."""
    versions = [b64encode(packed).decode() for packed in history.packed.values()]
    document: dict[str, object] = {"format": _FORMAT, "cluster": history.cluster, "versions": versions}
    if history.proofs:
        document["proofs"] = {id_: b64encode(proof).decode() for id_, proof in history.proofs.items()}
    write_atomically(path, json.dumps(document).encode())


def ensure_saved(path: str, history: History) -> None:
    """Save it unless the file has it already. Raises OSError."""
    with suppress(SwitchError):
        if load(path) == history:
            return
    save(path, history)
