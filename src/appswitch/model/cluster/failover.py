"""Decides when a connection with another host is reset or probed, so that no program waits for a peer that is gone.

When a host fails, a connection that keeps sending to it without an acknowledgement is reset after a grace period
(`StalledConnections`). An idle connection notices nothing by itself. So when the host returns, each silent connection
sends a probe, and the host answers with a reset if it no longer knows that connection (`ReturnedHosts`).
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from appswitch.model.apps import app_tags
from appswitch.model.apps.singletons import Assignment
from appswitch.model.instance_address import InstanceAddresses

#: The default of `up --failover-grace`.
DEFAULT_GRACE = "5s"
#: The seconds after a host's return at which its silent connections are probed. A probe or its answer may be lost.
PROBE_DELAYS = (0.0, 3.0, 10.0, 30.0)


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

        A candidate has unacknowledged data for a failed host, and its service has a live instance. A candidate that
        still gets acknowledgements is kept, because a host also counts as failed if only its switch is dead.
        """
        self._since = {cookie: self._since.get(cookie, now) for cookie in silences}
        return {cookie for cookie, since in self._since.items() if min(now - since, silences[cookie]) >= self._grace}


@dataclass(slots=True)
class _ProbeSeries:
    """The probes that are left for one host. Each of the `delays` counts from `returned_at`."""

    returned_at: float
    delays: deque[float]

    def is_due(self, now: float) -> bool:
        return now >= self.returned_at + self.delays[0]


class ReturnedHosts:
    """Schedules the probes of the hosts that have returned. The caller passes the time."""

    def __init__(self) -> None:
        #: The epoch with which each live host was last seen.
        self._epochs: dict[str, int] = {}
        self._series: dict[str, _ProbeSeries] = {}

    def forget(self, host: str) -> None:
        """Count a host as returned when it is next seen alive."""
        self._epochs.pop(host, None)

    def take_due(self, epochs: Mapping[str, int], now: float) -> dict[str, float]:
        """Return the hosts to probe now, each with the time of its return. `epochs` has each live host's epoch.

        A new epoch counts as a return, because a host can reboot before its failure is detected.
        """
        self._series = {host: series for host, series in self._series.items() if host in epochs and series.delays}
        for host, epoch in epochs.items():
            if self._epochs.get(host) != epoch:
                self._series[host] = _ProbeSeries(returned_at=now, delays=deque(PROBE_DELAYS))
        self._epochs = dict(epochs)
        due = {}
        for host, series in self._series.items():
            if series.is_due(now):
                series.delays.popleft()
                due[host] = series.returned_at
        return due


def moved_from(host: str, assignments: Mapping[str, Assignment]) -> set[str]:
    """Return the singletons that have moved, and now belong to another host than `host`."""
    return {label for label, each in assignments.items() if each.generation > 1 and each.host not in ("", host)}


def vacated_addresses(instances: Collection[InstanceAddresses], moved: Iterable[str]) -> set[bytes]:
    """Return the virtual IPs at which all programs of a host, its `instances`, were singletons that have `moved`."""
    programs = Counter(instance.name for instance in instances)
    singletons = Counter(app_tags.split(label)[0] for label in moved)
    return {each.vip for each in instances if each.name and programs[each.name] <= singletons[each.name]}
