"""Decides when a connection to a failed host is reset, so that its client reconnects to a live instance."""

from __future__ import annotations

from collections.abc import Mapping

#: The default of `up --failover-grace`.
DEFAULT_GRACE = "5s"


def grace_seconds(setting: str) -> float:
    """Return the seconds of a valid `--failover-grace`, or 0 if it is off."""
    return 0.0 if setting == "off" else float(setting.removesuffix("s"))


class StalledConnections:
    """Tracks for how long each connection, identified by SO_COOKIE, has been a candidate for a reset."""

    def __init__(self, grace: float) -> None:
        self._grace = grace
        self._since: dict[int, float] = {}

    def overdue(self, silences: Mapping[int, float], now: float) -> set[int]:
        """Return the connections to reset. `silences` has the seconds since each candidate's last acknowledgement.

        A candidate has unacknowledged data for a failed host, and its service has a live instance. One that still gets
        acknowledgements is kept, because a host also counts as failed if only its switch is dead.
        """
        self._since = {cookie: self._since.get(cookie, now) for cookie in silences}
        return {cookie for cookie, since in self._since.items() if min(now - since, silences[cookie]) >= self._grace}
