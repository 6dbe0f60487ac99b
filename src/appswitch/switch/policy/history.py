"""The policy versions that this host retains, and the JSON file that preserves them across restarts and reboots.

The newest version is the current one. A version is *overruled* if the current one was applied on a host that had not
received it, for example during a partition.
"""

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.linux.storage import write_atomically
from appswitch.model.policy.versions import MAX_ANCESTORS, Version, conflicts, id_of, is_behind, newest, overruled
from appswitch.util import formats


class History(NamedTuple):
    cluster: str  # the label of the cluster that the versions belong to, or ""
    packed: dict[str, bytes]  # the serialized versions by id, oldest first
    proofs: Mapping[str, bytes] = MappingProxyType({})  # in a secure cluster, their signatures by id

    @property
    def current(self) -> str | None:
        return next(reversed(self.packed), None)

    def version(self, id_: str) -> Version:
        return Version.unpack(self.packed[id_])

    def merged(self, added: dict[str, bytes]) -> History:
        """Return a history with these versions added, and without those that need not be retained."""
        combined = self.packed | added
        ordered = History(self.cluster, {id_: combined[id_] for id_ in newest(combined, len(combined))})
        retained = ordered.retained()
        versions = {id_: packed for id_, packed in ordered.packed.items() if id_ in retained}
        return History(self.cluster, versions, {id_: proof for id_, proof in self.proofs.items() if id_ in versions})

    def retained(self, others: Iterable[str] = ()) -> set[str]:
        """Return the ids to retain among its own versions and `others`: the newest ones and the overruled ones."""
        ids = [*self.packed, *others]
        return {*newest(ids), *self.overruled(ids)}

    def overruled(self, ids: Iterable[str]) -> list[str]:
        return overruled(ids, self.current, self.version(self.current).ancestors) if self.current else []

    def conflicts(self) -> list[str]:
        """Return the ids of the overruled versions that must be reported to the user."""
        losers = {id_: self.version(id_) for id_ in self.overruled(self.packed)}
        return conflicts(losers, self.version(self.current)) if losers and self.current else []

    def has_cut_after(self, previous: str | None) -> bool:
        """Return whether a host must cut when it changes from the version `previous` to the current one."""
        if previous == self.current:
            return False
        return any(self.version(id_).cut for id_ in self.packed if id_ == self.current or is_behind(previous, id_))

    def lineage(self) -> list[str]:
        """Return the ids to record as the ancestors of the next version."""
        earlier = [ancestor for id_ in self.packed for ancestor in self.version(id_).ancestors or ()]
        return newest([*self.packed, *earlier], MAX_ANCESTORS)


def load(path: str) -> History:
    """Read the history, which is empty if the file does not exist. Raises SwitchError if the file is unusable."""
    remedy = "restore it from a backup or from another member, or remove it and apply the policy again"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which keeps the policy, belongs to another user: {remedy}")
            document = json.load(file)
        if document["format"] != formats.POLICY_FILE:
            raise SwitchError(f"{path} keeps the policy of a later version of AppSwitch: use that version")
        proofs = {id_: b64decode(proof) for id_, proof in dict(document.get("proofs", {})).items()}
        return History(str(document["cluster"]), {}, proofs).merged(
            {id_of(packed): packed for packed in map(b64decode, document["versions"])}
        )
    except OSError as error:
        if not os.path.lexists(path):
            return History("", {})
        raise SwitchError(f"cannot read {path}, which keeps the policy ({error.strerror}): {remedy}") from None
    except ValueError, KeyError, TypeError, RecursionError:
        raise SwitchError(f"{path}, which keeps the policy, is damaged: {remedy}") from None


def save(path: str, history: History) -> None:
    """Write the history atomically and durably. Raises OSError on failure."""
    versions = [b64encode(packed).decode() for packed in history.packed.values()]
    document: dict[str, object] = {"format": formats.POLICY_FILE, "cluster": history.cluster, "versions": versions}
    if history.proofs:
        document["proofs"] = {id_: b64encode(proof).decode() for id_, proof in history.proofs.items()}
    write_atomically(path, json.dumps(document).encode())


def ensure_saved(path: str, history: History) -> None:
    """Save the history unless the file already contains it. Raises OSError on failure."""
    with suppress(SwitchError):
        if load(path) == history:
            return
    save(path, history)
