"""Describes what a program's own Landlock rules (landlock(7)) let one of its processes bind and connect to.

A *domain* is the result of all the rulesets that a process has applied or inherited. A program's domains are numbered,
and a process carries the number of its own in a resource limit, as its *mark*.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

#: The mark of the first domain. Nobody would choose it as a limit.
FIRST_MARK = 0x4153 << 48
#: A program's further domains allow no port.
MAX_DOMAINS = 64


class Domain(NamedTuple):
    """The allowed `ports` for each of Landlock's network rights. A right without an entry is not restricted.

    A limit belongs to a whole process, but Landlock confines single threads. If all of those had NO_NEW_PRIVS, which
    is inherited in the same way, the domain `spares_other_threads`: those without that flag.
    """

    ports: Mapping[int, frozenset[int]]
    spares_other_threads: bool = False

    def allows(self, right: int, port: int) -> bool:
        return right not in self.ports or port in self.ports[right]

    def within(self, outer: Domain | None) -> Domain:
        """Return the domain of a process that was in `outer`, and has applied this one."""
        if outer is None:
            return self
        ports = dict(outer.ports)
        for right, allowed in self.ports.items():
            ports[right] = allowed & ports.get(right, allowed)
        return Domain(ports, self.spares_other_threads and outer.spares_other_threads)


#: It restricts each bit of a 64-bit mask of rights.
_NOTHING_ALLOWED = Domain({1 << bit: frozenset() for bit in range(64)})


def domain_of(limit: int, domains: Sequence[Domain]) -> Domain | None:
    """Return the domain that a process's limit stands for, or None if it is no mark. An unknown one allows nothing."""
    index = limit - FIRST_MARK
    if not 0 <= index <= MAX_DOMAINS:
        return None
    return domains[index] if index < len(domains) else _NOTHING_ALLOWED
