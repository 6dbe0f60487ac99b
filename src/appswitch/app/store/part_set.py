"""Stores the set of an application's parts that belong on this host, as `app up --only` has named them."""

import json
import os
from collections.abc import Collection, Sequence

from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.util import formats


class PartSet:
    """The file of one copy. It is in the first of the directories that has it. The methods raise SwitchError."""

    def __init__(self, directories: Sequence[StateDir]) -> None:
        # It lies beside the directory, which is pruned when a release's folder is gone.
        self._paths = [each.path.with_name(f"{each.name}@parts.json") for each in directories]
        self._path = next(filter(os.path.lexists, self._paths), self._paths[0])

    def read(self) -> set[str] | None:
        """Return the keys of the parts, or None if no set is stored."""
        if not os.path.lexists(self._path):
            return None
        try:
            document = json.loads(self._path.read_bytes())
        except OSError, ValueError:
            document = None
        match document:
            case {"version": formats.PART_SET_FILE, "parts": list(keys)}:
                return set(map(str, keys))
        raise SwitchError(
            f"{self._path}, which lists this host's parts, is damaged or of a later version: name them again with "
            "`appswitch app up --forget-parts --only PART...`"
        )

    def write(self, keys: Collection[str] | None) -> None:
        """Store the keys so that they survive a power cut. None removes the set."""
        try:
            if keys is None:
                for path in filter(os.path.lexists, self._paths):
                    storage.remove_durably(str(path))
            else:
                document = {"version": formats.PART_SET_FILE, "parts": sorted(keys)}
                storage.write_atomically(str(self._path), json.dumps(document).encode())
        except OSError as error:
            raise SwitchError(
                f"cannot store this host's parts in {self._path} ({error.strerror}): fix that folder"
            ) from None
