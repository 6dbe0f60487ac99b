"""Decides when `--health-cut` closes the connections of an unhealthy program, and at which of its ports.

The cut comes at the first failed check after the option's delay, and only at ports that have a healthy instance. It
repeats while the checks fail, also for clients that have chosen this one instance by its address.
"""

from collections.abc import Iterable

from appswitch.model.service import Service
from appswitch.model.states import SLOW, UP

#: The least and the most seconds between two cuts. Clients that repeat a handshake may arrive after the first.
_FIRST_DELAY, _MAX_DELAY = 1.0, 60.0


def has_alternative(row: Service, instances: Iterable[Service]) -> bool:
    """Return whether a listener's clients can go to a healthy one among the instances of its service."""
    return any(
        other.state in (UP, SLOW)
        and (row.own_only or not other.own_only)
        and any(row.accepts_family(v4=v4) and other.accepts_family(v4=v4) for v4 in (True, False))
        for other in instances
    )


class CutSchedule:
    """The cuts while a program stays unhealthy. The first may be at `earliest`. The caller passes the time."""

    def __init__(self, earliest: float) -> None:
        self._earliest = earliest
        self._next = earliest
        self._delay = _FIRST_DELAY
        self._ports: set[int] = set()

    def take(self, ports: set[int], now: float) -> bool:
        """Return whether to cut now, given the ports that have an alternative."""
        if ports - self._ports:  # until now, new clients have come to such a port
            self._next = self._earliest
            self._delay = _FIRST_DELAY
        self._ports = ports
        if not ports or now < self._next:
            return False
        self._next = now + self._delay
        self._delay = min(2 * self._delay, _MAX_DELAY)
        return True
