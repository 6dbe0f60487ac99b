"""A dictionary with a maximum size."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

_store = dict.__setitem__


class BoundedDict[K, V](dict[K, V]):
    """Holds at most `limit` entries. A new key in a full dictionary evicts the entry that was added first.

    With `evict_all`, it evicts all entries instead. Choose that for a large cache whose entries are cheap to compute
    again, because finding a dictionary's first entry takes longer with each one that was deleted before it.
    `on_evict` receives each evicted value, for example to close it. It is not called for an entry that the caller
    replaces or removes.

    Lookups run no Python code and do not change the order. The C core can read the dictionary like any other, but
    PyDict_SetItem() bypasses the limit.
    """

    __slots__ = ("_evict_all", "_on_evict", "limit")

    def __init__(self, limit: int, *, evict_all: bool = False, on_evict: Callable[[V], object] | None = None) -> None:
        self.limit = limit
        self._evict_all = evict_all
        self._on_evict = on_evict

    def __setitem__(self, key: K, value: V) -> None:
        if len(self) >= self.limit and key not in self:
            self._evict()
        _store(self, key, value)

    if not TYPE_CHECKING:  # these keep the signatures of dict, whose own versions do not call __setitem__

        def setdefault(self, key: K, default: Any = None) -> V:
            if key not in self:
                self[key] = default
            return self[key]

        def update(self, entries: Any = (), /, **named: V) -> None:
            for key, value in dict(entries, **named).items():
                self[key] = value

        def __ior__(self, entries: Any) -> BoundedDict[K, V]:
            self.update(entries)
            return self

    def _evict(self) -> None:
        if self._evict_all:
            evicted = list(self.values()) if self._on_evict else []
            self.clear()
        else:
            evicted = [self.pop(next(iter(self)))] if self else []
        if self._on_evict:
            for value in evicted:
                self._on_evict(value)
