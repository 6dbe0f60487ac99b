"""`appswitch events`: lists the services, programs, hosts, policies and keys that were added, removed or changed."""

from appswitch.cli.output import listing
from appswitch.cli.output.formatting import short_time
from appswitch.cli.output.listing import Cells, Columns
from appswitch.cli.parsing.options import Command, Option, Values, either
from appswitch.control.requests import ListEvents
from appswitch.model.telemetry.event import KINDS

_ACTION_LABELS = {"came": "added", "went": "removed"}
_CELLS: Cells = {
    "TIME": lambda row: short_time(row["time"]),
    "ACTION": lambda row: _ACTION_LABELS.get(row["action"], row["action"]),
}
_COLUMNS = Columns("TIME HOST KIND NAME ACTION DETAIL", droppable="", computed=_CELLS)


def main(values: Values) -> int:
    request = ListEvents(
        kinds=listing.parse_choices(values, "--kind", KINDS),
        name=values.one("--name"),
        all_hosts=not values.flag("--this-host"),
    )
    return listing.show_history(values, _COLUMNS, request)


COMMAND = Command(
    "events",
    "[OPTIONS]",
    "List the services, programs, hosts, policies and keys that were added, removed or changed, on all hosts, "
    "oldest first.",
    (
        Option("--kind", "KIND", f"only these: {either(KINDS)}", many=True),
        Option("--name", "NAME", "only events with this name; * matches any text"),
        Option("--this-host", "", "only this host's events"),
        *listing.HISTORY_OPTIONS,
    ),
    main,
    """
HOST is where the event was seen. Every host reports a new member, policy or key.

JSON: [{time (ISO 8601), host (null outside a cluster), kind, action, name, detail}]. The action is came (added),
went (removed) or changed. With --follow, one event on each line.""",
)
