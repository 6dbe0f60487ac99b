"""Which programs a sweep of the worker's ends asks for their TCP sockets. Pure.

Each question makes the kernel walk its whole table of connections, which takes milliseconds. So a sweep asks the
programs that have made many connections, and one other in turn. The ends of the rest stay, open or not.
"""

from __future__ import annotations

from collections.abc import Mapping

#: A program with fewer ends than this since it was last asked waits for its turn.
MIN_NEW_ENDS = 64


class EndSweep:
    def __init__(self) -> None:
        #: By program, the ends that it had when it was last asked. The one that has waited longest is first.
        self._checked: dict[int, set[int]] = {}

    def choose(self, ends: Mapping[int, set[int]]) -> set[int]:
        """`ends`: the cookies of each program's TCP ends."""
        self._checked = {number: known for number, known in self._checked.items() if number in ends}
        for number in ends:
            self._checked.setdefault(number, set())
        busy = {number for number, known in self._checked.items() if len(ends[number] - known) >= MIN_NEW_ENDS}
        chosen = busy | set([number for number in self._checked if number not in busy][:1])
        for number in chosen:
            del self._checked[number]
            self._checked[number] = ends[number]
        return chosen
