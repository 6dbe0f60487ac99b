"""Counts each user's listeners across all workers, without a lock or a message.

A user has a folder, in which each listener is a hard link to the file `count`, named by its cookie. The kernel thus
keeps the total, as that file's number of links. Adding or removing a link twice changes nothing, so the total stays
right when a worker is replaced, and any worker may remove the links of closed listeners.

A link that cannot be made, as on a full disk, is not counted. Each worker therefore also applies the limit by itself.
"""

import os
from collections.abc import Callable, Container
from contextlib import suppress

_COUNT = "count"


class UserCounts:
    """One worker's access to the counts in `folder`. A *slot* is the link for the listener that it is creating."""

    def __init__(self, folder: str, worker: int) -> None:
        self._folder = folder
        self._slot = f"worker-{worker}"
        #: The user for whom this worker has a slot.
        self._slot_user: int | None = None

    def take_slot(self, uid: int) -> int:
        """Count a listener before it exists, so that two workers cannot both take the last. Return the new total."""
        self._link(uid, self._slot)
        self._slot_user = uid
        try:
            return os.stat(self._path(uid, _COUNT)).st_nlink - 1
        except OSError:
            return 0

    def release_slot(self) -> None:
        """Give the slot up, unless a listener has taken its place."""
        if self._slot_user is not None:
            self._unlink(self._slot_user, self._slot)
            self._slot_user = None

    def add(self, uid: int, cookie: int) -> None:
        """Count a listener, in place of the slot if its user has that."""
        if self._slot_user != uid:
            self._link(uid, str(cookie))
            return
        with suppress(OSError):
            os.rename(self._path(uid, self._slot), self._path(uid, str(cookie)))
            self._slot_user = None

    def remove(self, uid: int, cookie: int) -> None:
        self._unlink(uid, str(cookie))

    def remove_closed(self, uid: int, open_cookies: Callable[[], Container[int]]) -> None:
        """Stop counting a user's closed listeners, which an idle worker may not notice for a long time."""
        with suppress(OSError):
            # These are listed first, so that a listener that opens meanwhile is not taken for a closed one.
            cookies = [int(name) for name in os.listdir(self._path(uid, "")) if name.isdecimal()]
            still_open = open_cookies()
            for cookie in cookies:
                if cookie not in still_open:
                    self.remove(uid, cookie)

    def _path(self, uid: int, name: str) -> str:
        return f"{self._folder}/{uid}/{name}"

    def _link(self, uid: int, name: str) -> None:
        count = self._path(uid, _COUNT)
        with suppress(OSError):
            if not os.path.exists(count):
                os.makedirs(self._path(uid, ""), 0o700, exist_ok=True)
                os.close(os.open(count, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
            os.link(count, self._path(uid, name))

    def _unlink(self, uid: int, name: str) -> None:
        with suppress(OSError):
            os.unlink(self._path(uid, name))
