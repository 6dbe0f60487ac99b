"""Saves the cluster membership to disk, and retries after a failed write."""

from __future__ import annotations

import logging
import os
from dataclasses import replace

from appswitch.control.errors import SwitchError
from appswitch.linux.timers import Timer
from appswitch.switch import membership
from appswitch.switch.membership import Membership

log = logging.getLogger("appswitch.supervisor")

RETRY_INTERVAL = 2.0


class MembershipFile:
    def __init__(self, path: str, retry: Timer) -> None:
        self.path, self._retry = path, retry
        self._saved: Membership | None = None
        #: Set while the file is out of date.
        self.error: str | None = None

    def load(self) -> None:
        try:
            self._saved = membership.load(self.path)
        except SwitchError:
            self._saved = None  # the next save replaces it

    def has_keys_of(self, member: Membership) -> bool:
        return self._saved is not None and self._saved.ring == member.ring

    def restores(self, member: Membership) -> bool:
        """Return whether the file already has all that a restart needs to restore this membership."""
        return self._saved is not None and _essentials(self._saved) == _essentials(member)

    def save(self, member: Membership) -> None:
        """Save the membership. A failure sets `error` and schedules a retry."""
        try:
            membership.save(self.path, member)
        except OSError as error:
            text = f"cannot save {self.path} ({error.strerror}): free some space there, or make it writable"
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
    """Strip what a restart gets elsewhere: seeds and key usage (`wear`) by gossip, options from the settings file."""
    options = {name: option for name, option in member.options.items() if not os.path.isabs(option.origin)}
    return replace(member, seeds=(), wear={}, options=options)
