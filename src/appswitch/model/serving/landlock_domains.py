"""Describes what a program's own Landlock rules (landlock(7)) let one of its processes connect to.

A *domain* is the result of all the rulesets that a process has applied or inherited. A program's domains are numbered,
and a process carries the number of its own in a resource limit, as its *mark*.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

#: The mark of the first domain. Nobody would choose it as a limit.
FIRST_MARK = 0x4153 << 48
#: A program's further domains allow no port.
MAX_DOMAINS = 64


class Domain(NamedTuple):
    """The TCP `ports` that are allowed.

    A limit belongs to a whole process, but Landlock confines single threads. If all of those had NO_NEW_PRIVS, which
    is inherited in the same way, the domain `spares_other_threads`: those without that flag.
    """

    ports: frozenset[int] = frozenset()
    spares_other_threads: bool = False

    def within(self, outer: Domain | None) -> Domain:
        """Return the domain of a process that was in `outer`, and has applied this one."""
        if outer is None:
            return self
        return Domain(self.ports & outer.ports, self.spares_other_threads and outer.spares_other_threads)


def domain_of(limit: int, domains: Sequence[Domain]) -> Domain | None:
    """Return the domain that a process's limit stands for, or None if it is no mark. An unknown one allows nothing."""
    index = limit - FIRST_MARK
    if not 0 <= index <= MAX_DOMAINS:
        return None
    return domains[index] if index < len(domains) else Domain()
