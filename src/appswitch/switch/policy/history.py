"""The file that keeps a policy's versions over the end of the switch and of the host."""

from __future__ import annotations

import json
import os
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import NamedTuple

from appswitch.model.policy_versions import Version, id_of, newest
from appswitch.switch.paths import SwitchError

_FORMAT = 1


class History(NamedTuple):
    """`cluster`: the label of the one that it belongs to, or "". `packed`: the versions by id, the oldest first."""

    cluster: str
    packed: dict[str, bytes]

    @property
    def current(self) -> str | None:
        return next(reversed(self.packed), None)

    def version(self, id_: str) -> Version:
        return Version.unpack(self.packed[id_])

    def merged(self, more: dict[str, bytes]) -> History:
        both = self.packed | more
        return History(self.cluster, {id_: both[id_] for id_ in newest(both)})


def path_beside(memory: str) -> str:
    """`memory`: the file that keeps the cluster (`membership.memory_path`)."""
    before, _, after = memory.rpartition("cluster")
    return f"{before}policy{after}"


def load(path: str) -> History:
    """An empty one when there is no file. SwitchError."""
    remedy = "restore it, or remove it and apply the policy again"
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid != os.geteuid():
                raise SwitchError(f"{path}, which keeps the policy, belongs to another user: {remedy}")
            kept = json.load(file)
        if kept["format"] != _FORMAT:
            raise SwitchError(f"{path} keeps the policy of a later version of AppSwitch: use that version")
        return History(str(kept["cluster"]), {}).merged(
            {id_of(each): each for each in map(b64decode, kept["versions"])}
        )
    except OSError as error:
        if not os.path.lexists(path):
            return History("", {})
        raise SwitchError(f"cannot read {path}, which keeps the policy ({error.strerror}): {remedy}") from None
    except (ValueError, KeyError, TypeError):
        raise SwitchError(f"{path}, which keeps the policy, is damaged: {remedy}") from None


def save(path: str, history: History) -> None:
    """It is on the disk, whole, when this returns. OSError."""
    directory, new = os.path.dirname(path), f"{path}.new"
    os.makedirs(directory, mode=0o700, exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(new)
    versions = [b64encode(packed).decode() for packed in history.packed.values()]
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as file:
        json.dump({"format": _FORMAT, "cluster": history.cluster, "versions": versions}, file)
        file.flush()
        os.fsync(file)
    os.replace(new, path)
    fd = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
