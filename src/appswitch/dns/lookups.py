"""Groups a program's DNS queries into lookups, to find the names that did not resolve. The caller supplies the time.

One getaddrinfo() sends A and AAAA queries for the name and for each search domain, and may retry them. All of these
begin with the same label. The lookup has failed if none was answered and no further query follows.
"""

from collections.abc import Hashable
from dataclasses import dataclass, field

from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds to wait for a further query: normally, and after the name without a search domain, which is tried last.
IDLE_TIMEOUT, FINAL_IDLE_TIMEOUT = 1.0, 0.02
#: Seconds after which a failure is reported even if queries keep coming, or one is never answered.
MAX_AGE = 30.0
#: More queries than one lookup sends: a client that retries without a pause must not postpone the report.
MAX_QUERIES = 128
MAX_GROUPS, MAX_NAMES = 1024, 32  # groups in total; failed names, and resolved names, in one group


def _within(name: str, stem: str) -> bool:
    """Return whether `name` is `stem`, or `stem` with a search domain appended."""
    return name == stem or name.startswith(stem + ".")


@dataclass(slots=True)
class QueryGroup:
    """A program's queries with one first label. `suffix` is its first search domain, with a leading dot, or None."""

    suffix: str | None
    started_at: float
    due: float = 0.0  # when its failures are reported
    queries: int = 0
    in_flight: int = 0
    #: Response codes by name, in the order of the queries.
    failed: dict[str, int] = field(default_factory=dict)
    resolved: set[str] = field(default_factory=set)

    def failures(self) -> dict[str, int]:
        """Return the response code of each name whose lookup failed. A stem is a name as the program asked for it."""
        if self.suffix is None and self.resolved:
            return {}
        stems = {name.removesuffix(self.suffix or "") for name in self.failed}
        codes = {}
        for stem in stems:
            is_variant = any(other != stem and _within(stem, other) for other in stems)
            if not is_variant and not any(_within(name, stem) for name in self.resolved):
                name = min((name for name in self.failed if _within(name, stem)), key=len)
                codes[name] = self.failed[name]
        return codes


class Lookups[Client: Hashable]:
    """The lookups in progress. It holds at most MAX_GROUPS groups, and drops the oldest for a new one."""

    def __init__(self) -> None:
        self.groups = BoundedDict[tuple[Client, str], QueryGroup](MAX_GROUPS)

    def on_query(self, client: Client, name: str, suffix: str | None, now: float) -> QueryGroup:
        key = client, name.partition(".")[0]
        if (group := self.groups.get(key)) is None:
            group = self.groups[key] = QueryGroup(suffix, now)
        group.queries += 1
        group.in_flight += 1
        group.due = group.started_at + MAX_AGE
        return group

    def on_response(self, client: Client, name: str, group: QueryGroup, code: int | None, now: float) -> float | None:
        """Note a response code (0: the name exists; None: inconclusive). Return when to call `take_failures`."""
        key = client, name.partition(".")[0]
        if self.groups.get(key) is not group:
            return None
        group.in_flight -= 1
        if code == 0 and len(group.resolved) < MAX_NAMES:
            group.resolved.add(name)
        elif code and len(group.failed) < MAX_NAMES:
            group.failed[name] = code
        if group.in_flight:
            return group.due if group.failed else None
        if not group.failed or (group.resolved and not group.failures()):
            del self.groups[key]
            return None
        is_last = next(iter(group.failed)).startswith(name + ".")  # the name without a search domain
        wait = 0.0 if group.queries >= MAX_QUERIES else FINAL_IDLE_TIMEOUT if is_last else IDLE_TIMEOUT
        group.due = min(group.due, now + wait)
        return group.due

    def take_failures(self, now: float) -> list[tuple[Client, str, int]]:
        """Remove the groups that are due. Return the client, name and response code of each failed lookup."""
        due = [(key[0], self.groups.pop(key)) for key, group in list(self.groups.items()) if group.due <= now]
        return [(client, *failure) for client, group in due for failure in sorted(group.failures().items())]

    def next_due(self) -> float | None:
        return min((group.due for group in self.groups.values() if group.failed), default=None)
