"""Keeps repeated flows, such as those of health checks, from flooding the table of `appswitch flows`.

A health command runs as its program, so its flows are that program's connections to itself. A check may also make the
program connect to others, as when a web server's health page queries its database.
"""

from collections.abc import Hashable, Sequence

from appswitch.cli.output.formatting import Row
from appswitch.model.apps import app_tags
from appswitch.model.service import program_of
from appswitch.util.limits.bounded_dict import BoundedDict

#: Flows that differ only in these keys repeat each other.
_VARYING_KEYS = ("time", "setup_us", "count")
_MAX_REMEMBERED = 4096


class FlowRepeats:
    """Finds the repeats of programs' connections to themselves. With `merge_all`, `merged` covers all flows."""

    def __init__(self, *, merge_all: bool) -> None:
        self._merge_all = merge_all
        #: The outcome of the last connection to itself that was printed, for each program and port.
        self._printed = BoundedDict[Hashable, Hashable](_MAX_REMEMBERED)

    def merged(self, flows: Sequence[Row]) -> list[Row]:
        """Return only the last of the flows that repeat each other, with their number under "count"."""
        latest: dict[Hashable, Row] = {}
        for position, flow in enumerate(flows):
            key = _identity(flow) if self._merge_all or _is_to_itself(flow) else position
            earlier = latest.pop(key, {"count": 0})
            latest[key] = flow | {"count": earlier["count"] + 1}
        return list(latest.values())

    def unseen(self, flows: Sequence[Row]) -> list[Row]:
        """Return the flows to print with --follow. A connection to itself is printed when its outcome has changed."""
        news = []
        for flow in flows:
            if _is_to_itself(flow):
                check = flow["client_host"], flow["program"], flow["port"], flow["protocol"]
                outcome = flow["verdict"], flow["rule"]
                if self._printed.get(check) == outcome:
                    continue
                self._printed[check] = outcome
            news.append(flow)
        return news


def _identity(flow: Row) -> Hashable:
    """Return what repeats have in common. A service's name stands for its addresses, such as 127.0.0.1 and ::1."""
    named = flow | {"destination": flow["service"] or flow["destination"]}
    return tuple(value for key, value in named.items() if key not in _VARYING_KEYS)


def _is_to_itself(flow: Row) -> bool:
    if flow["instance"] is None:  # no listener has accepted it
        return flow["service"] in app_tags.aliases(flow["client"])
    return bool(flow["host"] == flow["client_host"] and program_of(flow["instance"]) == flow["program"])
