"""Divides a limited resource among owners, so that busy ones cannot take all of it."""

from collections import Counter
from collections.abc import Hashable

#: An owner that holds up to this many units may use the reserve, which is an eighth of the resource.
_SMALL_SHARE = 16
#: Any other owner may hold this many times as much as is still free beside the reserve.
_RATIO = 3


class FairShare:
    """Counts each owner's units. A single owner can take two thirds of `limit`, and several converge on equal parts."""

    def __init__(self, limit: int) -> None:
        self._free = limit
        self._reserve = limit // 8
        self._small_share = max(1, min(_SMALL_SHARE, self._reserve))
        self._used = Counter[Hashable]()

    def take(self, owner: Hashable, units: int, spare: int = 0) -> bool:
        """Give the units to the owner if its share allows that, and return whether it does.

        The share is that of a resource with `spare` fewer units, so a request with less `spare` still succeeds later.
        """
        used = self._used[owner]
        if units > self._free or used >= max(self._small_share, _RATIO * (self._free - self._reserve - spare)):
            return False
        self._used[owner] += units
        self._free -= units
        return True

    def release(self, owner: Hashable, units: int) -> None:
        """Take back units of an owner, unless it has been forgotten."""
        if self._used[owner] > units:
            self._used[owner] -= units
            self._free += units
        else:
            self.forget(owner)

    def forget(self, owner: Hashable) -> None:
        """Take back all units of an owner."""
        self._free += self._used.pop(owner, 0)
