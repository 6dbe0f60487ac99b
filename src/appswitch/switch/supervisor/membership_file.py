"""Saves this host's cluster membership to disk, so that it rejoins after a restart, and retries a failed write.

A `Membership` has the cluster's keys (`ring`), the addresses of other members (`seeds`), each key's usage count
(`wear`), and the options of `appswitch up`, each with its `origin`: a settings file's path, or another source.
"""

import logging
import os
from dataclasses import replace

from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import Membership
from appswitch.control.errors import SwitchError
from appswitch.linux.events.timers import Timer

log = logging.getLogger("appswitch.supervisor")

RETRY_INTERVAL = 2.0


class MembershipFile:
    """Remembers what the file at `path` contains. The `retry` timer's callback must call `save` again."""

    def __init__(self, path: str, retry: Timer) -> None:
        self._path = path
        self._retry = retry
        self._saved: Membership | None = None
        #: Why the last `save` failed, until one succeeds or the retry is cancelled.
        self.error: str | None = None

    def load(self) -> None:
        try:
            self._saved = membership.load(self._path)
        except SwitchError:
            self._saved = None  # the next save replaces it

    def has_keys_of(self, member: Membership) -> bool:
        return self._saved is not None and self._saved.ring == member.ring

    def is_up_to_date(self, member: Membership) -> bool:
        """Return whether the file has everything about `member` that a restart cannot get elsewhere."""
        return self._saved is not None and _essentials(self._saved) == _essentials(member)

    def save(self, member: Membership) -> None:
        """Save the membership. A failure sets `error` and schedules a retry."""
        try:
            membership.save(self._path, member)
        except OSError as error:
            text = f"cannot save {self._path} ({error.strerror}): free some space there, or make it writable"
            if text != self.error:
                log.error("%s", text)
            self.error = text
            self._retry.start(RETRY_INTERVAL)
        else:
            self._saved = member
            self.cancel_retry()

    def cancel_retry(self) -> None:
        self.error = None
        self._retry.cancel()


def _essentials(member: Membership) -> Membership:
    """Return a copy without what a restart gets elsewhere: from other members, or from a settings file."""
    not_from_file = {name: option for name, option in member.options.items() if not os.path.isabs(option.origin)}
    return replace(member, seeds=(), wear={}, options=not_from_file)
