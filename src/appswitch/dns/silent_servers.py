"""Remembers which upstream DNS servers have stopped answering, and says how long to wait for them. It does no I/O.

As without AppSwitch, the answer of the second resolver counts only when the first has failed or timed out. A resolver
is silent once it has left a question unanswered that another has answered. Later lookups then wait at most 0.3 s for it
before they take the next resolver's answer. This lasts until the first resolver answers again.

The fault may be a dead zone's, and not the resolver's. So the silence covers only the smallest domain that contains all
the unanswered names. For a dead resolver, that soon becomes the root.

The wait is longer when a later resolver says that a name does not exist, because the silent resolver might be
the only one that knows the name. Such a lookup waits for the full timeout, unless the silent resolver has left eight
questions in a row unanswered.
"""

import math
from itertools import takewhile
from typing import NamedTuple

from appswitch.dns.message import Labels
from appswitch.dns.resolv_conf import Server
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds for which a silent server is asked last, where the servers have no order.
SILENT_PENALTY = 30.0
#: Seconds for which a later server's answer waits for a silent one, which may only have failed at one name.
SHORT_WAIT = 0.3
#: After this many unanswered questions in a row, only an answer that a name does not exist still waits.
MAX_MISSES = 4
#: That answer waits for the whole timeout until this many. One lost lookup is up to four questions, with its retries.
MISSES_UNTIL_DEAD = 8
#: A container may address any number of servers.
_MAX_SERVERS = 1024


class _Record(NamedTuple):
    """A server's unanswered questions in a row, and the time of the last of those, or else of its last response."""

    misses: int = 0
    changed_at: float = -math.inf
    #: The smallest domain that contains the names of those questions.
    domain: Labels = ()


class SilentServers:
    """A server is silent from the time that it leaves a question unanswered until its next response."""

    def __init__(self) -> None:
        self._records = BoundedDict[Server, _Record](_MAX_SERVERS, evict_all=True)

    def __contains__(self, server: Server) -> bool:
        return self._record(server).misses > 0

    def on_response(self, server: Server, now: float) -> None:
        self._records[server] = _Record(0, now)

    def on_miss(self, server: Server, name: Labels, asked_at: float, now: float) -> None:
        """Count an unanswered question, unless the server has answered another one meanwhile."""
        misses, changed_at, domain = self._record(server)
        if misses or changed_at <= asked_at:
            self._records[server] = _Record(misses + 1, now, _common_domain(domain, name) if misses else name)

    def misses(self, server: Server, name: Labels) -> int:
        """Return the server's unanswered questions in a row, or 0 if its silence does not cover this name."""
        misses, _, domain = self._record(server)
        return misses if misses and len(_common_domain(domain, name)) == len(domain) else 0

    def has_penalty(self, server: Server, now: float) -> bool:
        return server in self and now < self._record(server).changed_at + SILENT_PENALTY

    def wait_time(self, server: Server, name: Labels, timeout: float, *, is_name_missing: bool) -> float:
        """Return for how many seconds after a question a later server's answer must wait for this server's."""
        misses = self.misses(server, name)
        if not misses or (is_name_missing and misses < MISSES_UNTIL_DEAD):
            return timeout
        return SHORT_WAIT if is_name_missing or misses < MAX_MISSES else 0.0

    def _record(self, server: Server) -> _Record:
        return self._records.get(server, _Record())


def _common_domain(first: Labels, second: Labels) -> Labels:
    pairs = zip(reversed(first), reversed(second), strict=False)
    common = [label for label, _ in takewhile(lambda pair: pair[0].lower() == pair[1].lower(), pairs)]
    return tuple(reversed(common))
