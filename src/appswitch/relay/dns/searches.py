"""Recognizes a container's search through its engine's domains, so that one failed lookup is one denial.

A pod that looks up `example.com` first asks for `example.com.NAMESPACE.svc.cluster.local`, and then appends each other
search domain. A program may exit at any answer, so the search is judged at its first step, and the others are ignored.
"""

from collections.abc import Callable

from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import Container
from appswitch.util.limits.bounded_dict import BoundedDict

#: The seconds within which queries count as steps of one search.
SEARCH_TIME = 10.0
#: The number of recent searches. A further query of a forgotten one counts as a new lookup.
_MAX_SEARCHES = 4096


class EngineSearches:
    def __init__(self) -> None:
        #: When each program last began to search for a name.
        self._began_at = BoundedDict[tuple[int, str], float](_MAX_SEARCHES)

    def note(self, program: int, container: Container, name: str, now: float) -> None:
        """Note a query that has failed, after which the resolver may try the next search domain."""
        if (wanted := _wanted_at_first_step(container, name)) is not None:
            self._began_at[program, wanted] = now

    def is_running(self, program: int, wanted: str, now: float) -> bool:
        """Return whether the program has just begun to search for a name."""
        began_at = self._began_at.get((program, wanted))
        return began_at is not None and now - began_at < SEARCH_TIME

    def denied_name(
        self, program: int, container: Container, name: str, now: float, is_allowed: Callable[[str], bool]
    ) -> str | None:
        """Return the name to report for a denied query below an engine domain, or None if it is no true denial."""
        self.note(program, container, name, now)
        if self.is_running(program, name, now):  # the program has asked for exactly this name
            return name
        if (wanted := _wanted_at_first_step(container, name)) is None:
            is_later_step = any(self.is_running(program, each, now) for each in engine_dns.short_names(container, name))
            return None if is_later_step else name
        if any(map(is_allowed, (wanted, *(f"{wanted}.{domain}" for domain in container.search_domains)))):
            return None
        # A name with a dot may be an outside one. As an entry, it covers the engine's domains too.
        return wanted if "." in wanted else name


def _wanted_at_first_step(container: Container, name: str) -> str | None:
    """Return the name that a search is for, if it would begin with this query."""
    suffixes = [f".{domain}" for domain in container.engine_domains[:1]]
    return next((name.removesuffix(suffix) for suffix in suffixes if name.endswith(suffix)), None)
