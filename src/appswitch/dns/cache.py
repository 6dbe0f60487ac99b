"""Caches the answers of upstream DNS servers for their TTL (RFC 2181, 5; RFC 2308, 5). The caller supplies the time.

Whole messages are cached by question, so the extra records of one answer are never used for another question.
"""

from __future__ import annotations

from collections.abc import Hashable

from appswitch.dns.upstream import UpstreamAnswer

MAX_ENTRIES = 2048
MAX_SIZE = 4 << 20  # total bytes of the messages


class Cache:
    """A least-recently-used cache, limited in entries and in bytes."""

    def __init__(self, entries: int = MAX_ENTRIES, size: int = MAX_SIZE) -> None:
        self._max_entries, self._max_size = entries, size
        self._entries: dict[Hashable, tuple[float, UpstreamAnswer]] = {}
        self._size = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Hashable, now: float) -> tuple[UpstreamAnswer, int] | None:
        """Return the cached answer and its age in whole seconds, or None if it is missing or has expired."""
        entry = self._entries.pop(key, None)
        if entry is None:
            return None
        stored_at, answer = entry
        age = int(now - stored_at)
        if age >= answer.lifetime:
            self._size -= len(answer.message)
            return None
        self._entries[key] = entry  # move it to the end, as the most recently used
        return answer, age

    def put(self, key: Hashable, answer: UpstreamAnswer, now: float) -> None:
        """Store an answer that has just arrived, unless it is uncacheable or too large."""
        self._drop(key)
        if not 0 < len(answer.message) <= self._max_size // 16 or answer.lifetime <= 0:
            return
        self._entries[key] = now, answer
        self._size += len(answer.message)
        while len(self._entries) > self._max_entries or self._size > self._max_size:
            self._drop(next(iter(self._entries)))

    def clear(self) -> None:
        self._entries.clear()
        self._size = 0

    def _drop(self, key: Hashable) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._size -= len(entry[1].message)
