"""Chooses whose TCP sockets the worker lists when it drops its records of closed sockets (*ends*). No I/O.

Each listing makes the kernel walk its whole connection table, which takes milliseconds. So a sweep lists the programs
that have made many connections, and one other in rotation. The ends of the remaining programs count as open.
"""

from __future__ import annotations

from collections.abc import Mapping

#: A program with fewer new ends than this since its last listing waits for its turn.
MIN_NEW_ENDS = 64


class EndSweep:
    """Remembers which programs earlier sweeps have listed."""

    def __init__(self) -> None:
        #: The ends that each program had at its last listing, least recently listed first.
        self._checked: dict[int, set[int]] = {}

    def choose(self, ends: Mapping[int, set[int]]) -> set[int]:
        """Return the programs to list now. `ends` has the cookies of each program's TCP ends."""
        self._checked = {number: previous for number, previous in self._checked.items() if number in ends}
        for number in ends:
            self._checked.setdefault(number, set())
        busy = {number for number, previous in self._checked.items() if len(ends[number] - previous) >= MIN_NEW_ENDS}
        chosen = busy | set([number for number in self._checked if number not in busy][:1])
        for number in chosen:
            del self._checked[number]
            self._checked[number] = ends[number]
        return chosen
