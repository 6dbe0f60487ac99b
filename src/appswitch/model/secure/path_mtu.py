"""Finds the largest packet that a tunnel carries, from the sizes of probes that were answered (compare RFC 8899).

The probes need neither ICMP nor fragments. But a limit that ICMP has reported lasts until the kernel forgets it, after
10 minutes. If a firewall inside the tunnel blocks the probes, a stalled tunnel falls back to 1200 and then to 576.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import islice

from appswitch.model.secure.tunnel import MIN_MTU

#: WireGuard pads each packet to a multiple of this, but not beyond its device's MTU.
_PADDING = 16
_SIZES_PER_ROUND = 8
#: The sizes to try in turn if only TCP passes the tunnel, so that nothing can be measured.
_SMALLER_MTUS = (1200, MIN_MTU)
#: Seconds between two measurements without a cause. All tunnels of a host take turns.
ROUTINE_INTERVAL = 20.0

#: Sends probes of these sizes. Returns the largest that was answered, 0 if only tiny ones were, or None if none was.
Measure = Callable[[Sequence[int]], Awaitable[int | None]]


def ceiling(device_mtu: int, route_limit: int) -> int:
    """Return the largest size that needs no fragments. `route_limit` is what the route outside the tunnel leaves."""
    return device_mtu if route_limit >= device_mtu else max(MIN_MTU, route_limit - route_limit % _PADDING)


async def search(measure: Measure, current: int, limit: int) -> int | None:
    """Return the path's MTU, at most `limit`, or None if it cannot be measured. One round confirms `current`."""
    passing, failing = 0, limit + 1
    sizes = [size for size in {limit, current, _next_size(current)} if size <= limit]
    while sizes:
        if (largest := await measure(sorted(sizes, reverse=True))) is None:
            return None
        passing = max(passing, largest)
        failing = min([failing, *(size for size in sizes if size > passing)])
        untried = range(max(MIN_MTU, _next_size(passing)), failing, _PADDING)
        stride = len(untried) // _SIZES_PER_ROUND + 1
        sizes = list(untried[stride - 1 :: stride])
    return max(MIN_MTU, passing)


def next_to_try(current: int, limit: int) -> int:
    """Return the size to try after `current` has failed, if nothing can be measured. After the smallest, start over."""
    return next((size for size in _SMALLER_MTUS if size < current), limit)


class MeasurementSchedule:
    """Decides which working tunnels are measured at their next probe, because full-size packets are costly."""

    def __init__(self, now: float) -> None:
        #: The MTU and the ceiling of each tunnel at its last measurement, oldest first.
        self._results: dict[str, tuple[int, int]] = {}
        self._due: set[str] = set()
        self._routine_at = now + ROUTINE_INTERVAL

    def tick(self, now: float) -> None:
        """Give the next tunnel its routine turn, if that is due."""
        if now >= self._routine_at:
            self._routine_at = now + ROUTINE_INTERVAL
            self._due.update(islice((key for key in self._results if key not in self._due), 1))

    def request(self, keys: Iterable[str]) -> None:
        """Have these tunnels measured, because there is a sign of loss."""
        self._due.update(keys)

    def is_due(self, key: str, mtu: int, limit: int) -> bool:
        """Return whether to measure a tunnel that now has this MTU and this ceiling."""
        return key in self._due or self._results.get(key) != (mtu, limit)

    def record(self, key: str, mtu: int, limit: int) -> None:
        """Note a measurement. If the MTU has changed, all tunnels become due, because paths share links."""
        previous = self._results.pop(key, None)
        self._results[key] = mtu, limit
        self._due.discard(key)
        if previous is not None and previous[0] != mtu:
            self._due.update(self._results)

    def forget(self, key: str) -> None:
        self._results.pop(key, None)
        self._due.discard(key)


def _next_size(size: int) -> int:
    return size - size % _PADDING + _PADDING
