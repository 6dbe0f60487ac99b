"""Stores what `app up` remembers for all worktrees of a git repository, in files of the user's that no sandbox sees."""

import hashlib
import json
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import git_layout
from appswitch.control.errors import SwitchError
from appswitch.linux import storage


class SettingKind(NamedTuple):
    """One kind of value that is remembered."""

    directory: str  # the name of its directory in a state home
    subject: str  # for messages, such as "the host ports"
    remedy: str  # what to do if its file is damaged


class RememberedSetting:
    """The file of one setting of a repository, as `git_layout.repository` returns that. The methods raise SwitchError.

    With `subfolder`, a path relative to a worktree's root, the setting is that folder's alone. The file stays in the
    first of the state `homes` that has it.
    """

    def __init__(self, setting: SettingKind, repository: Path, homes: Sequence[str], subfolder: str = "") -> None:
        self._setting = setting
        self._owner = {"repository": str(repository)} | ({"folder": subfolder} if subfolder else {})
        name = hashlib.sha256(os.fsencode("\0".join(self._owner.values()))).hexdigest()[:16]
        self._paths = [Path(home, setting.directory, f"{name}.json") for home in homes]
        self._path = next(filter(os.path.exists, self._paths), self._paths[0])
        #: The same setting under an earlier release's key. It counts until the next `write`.
        self._earlier: RememberedSetting | None = None

    @classmethod
    def around(
        cls, setting: SettingKind, folder: Path, homes: Sequence[str], *, is_per_folder: bool = False
    ) -> RememberedSetting:
        """Return the setting of the repository around a folder, or with `is_per_folder` that of the folder in it."""
        current, earlier = (
            cls(setting, place.common_dir, homes, "/".join(place.subfolder.parts) if is_per_folder else "")
            for place in (git_layout.outer_place(folder), git_layout.place_in_stored_files(folder))
        )
        if earlier._paths != current._paths and earlier.exists():
            current._earlier = earlier
        return current

    def exists(self) -> bool:
        return self._earlier is not None or os.path.exists(self._path)

    def read[Value](self, decode: Callable[[Any], Value]) -> Value | None:
        """Return what `decode` makes of the stored fields, or None if nothing is remembered."""
        if self._earlier is not None:
            return self._earlier.read(decode)
        if not self.exists():
            return None
        try:
            return decode(json.loads(self._path.read_bytes()))
        except OSError, ValueError, LookupError, TypeError, AttributeError:
            setting = self._setting
            raise SwitchError(f"{setting.subject} in {self._path} cannot be read: {setting.remedy}") from None

    def write(self, fields: Mapping[str, object] | None) -> None:
        """Replace the stored fields. None forgets the setting."""
        try:
            if fields is None:
                for path in filter(os.path.exists, self._paths):
                    path.unlink(missing_ok=True)
            else:  # several worktrees may start at once, so each has a temporary file of its own
                file = storage.File(str(self._path), json.dumps({**self._owner, **fields}).encode(), 0o600)
                storage.write_all([file], suffix=f".{os.getpid()}")
        except OSError as error:
            raise SwitchError(
                f"cannot remember {self._setting.subject} in {self._path.parent} ({error.strerror}): fix that, or set "
                "XDG_STATE_HOME to a folder that you can write to"
            ) from None
        if self._earlier is not None:
            self._earlier.write(None)
            self._earlier = None
