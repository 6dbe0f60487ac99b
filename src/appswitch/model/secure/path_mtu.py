"""Finds the largest packet that a tunnel carries, from the sizes of probes that were answered (compare RFC 8899).

The probes need neither ICMP nor fragments. But a limit that ICMP has reported lasts until the kernel forgets it, after
10 minutes. If a firewall inside the tunnel blocks the probes, a stalled tunnel falls back to 1200 and then to 576.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from appswitch.model.secure.tunnel import MIN_MTU

#: WireGuard pads each packet to a multiple of this, but not beyond its device's MTU.
_PADDING = 16
_SIZES_PER_ROUND = 8
#: The sizes to try in turn if only TCP passes the tunnel, so that nothing can be measured.
_FALLBACKS = (1200, MIN_MTU)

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


def fallback(current: int, limit: int) -> int:
    """Return the size to try after `current` has failed, if nothing can be measured. After the smallest, start over."""
    return next((size for size in _FALLBACKS if size < current), limit)


def _next_size(size: int) -> int:
    return size - size % _PADDING + _PADDING
