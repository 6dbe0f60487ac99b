"""`appswitch policy suggest --allow-list`: prints the outside destinations that a program of this host has used."""

import time
from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from appswitch.cli.commands.policy.observed import Ask, lookups_of
from appswitch.cli.output.formatting import Row
from appswitch.cli.parsing.options import suggestion
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListDenials, ListFlows, ManagePolicy
from appswitch.model.options import allow_list_suggestion as lists
from appswitch.model.options.allow_list import is_network, split_ports
from appswitch.model.telemetry.flow import MAX_LIMIT
from appswitch.table.telemetry.denials import MAX_DENIALS
from appswitch.util.text.diagnostics import one_line
from appswitch.util.text.names import format_names


class SuggestedList(NamedTuple):
    """The field names are JSON keys. `denied` has the entries that an enforced list lacked."""

    program: str
    entries: list[str]
    denied: list[str]
    warnings: list[str]

    def text(self) -> str:
        """Return the list as `--egress-allow @FILE` reads it."""
        lines = [f"# The outside destinations that program {one_line(self.program)} has used."]
        lines += [f"# Warning: {one_line(warning)}" for warning in self.warnings]
        for entry in self.entries:
            lines.append(entry if split_ports(entry)[1] else f"{entry}  # {_lookup_note(entry)}")
        if self.denied:
            lines += ["", "# Its list denied these. Remove the # to allow one.", *(f"# {each}" for each in self.denied)]
        return "\n".join(lines) + "\n"


def _lookup_note(name: str) -> str:
    """Return the comment for a destination that the program has looked up or pinged, but not connected to."""
    if name.startswith("_"):
        return "a service record, by which it finds servers: needs no ports"
    if is_network(name):
        return "only pinged: this allows all its ports, so remove it if the program works without it"
    return "only looked up: add its ports, or remove it if the program works without it"


def suggest_list(ask: Ask, wanted: str | None, seconds: float) -> SuggestedList:
    """Return the list of the program `wanted`, or else of the last one that was audited. Raises SwitchError."""
    start, stored = time.time() - seconds, ask(ListDenials())
    recent = [row for row in stored if datetime.fromisoformat(row["time"]).timestamp() >= start]
    denials, request = list(filter(lists.is_about_list, recent)), ListFlows(seconds=seconds, limit=MAX_LIMIT)
    reply = ask(request)
    flows = list(filter(lists.is_outbound, reply["flows"]))
    warnings: list[str] = []
    program = _choose(wanted, flows, denials, warnings)
    if len(reply["flows"]) >= MAX_LIMIT:  # other programs' flows may hide some
        clients = {row["client"] for row in (*flows, *denials) if lists.selects(program, row)}
        reply = ask(request | ListFlows(client=clients.pop() if program.isdecimal() and clients else program))
        flows = list(filter(lists.is_outbound, reply["flows"]))
    flows, denials = ([row for row in rows if lists.selects(program, row)] for rows in (flows, denials))
    if not flows and not denials:
        raise _nothing_recorded(program, [*recent, *ask(request)["flows"]])
    if reply["warnings"] or len(reply["flows"]) >= MAX_LIMIT or len(recent) >= MAX_DENIALS:
        warnings.append("older records were overwritten, so entries may be missing: audit it again with this list")
    warnings += lists.proxy_warnings(denials)
    lookups = lookups_of(ask(ManagePolicy(action="lookups")))
    return SuggestedList(program, *lists.suggest(flows, denials, lookups), warnings)


def _choose(wanted: str | None, flows: Sequence[Row], denials: Sequence[Row], warnings: list[str]) -> str:
    """Return the reference of the program to describe, and add a warning if it is one of several."""
    if wanted is not None:
        return wanted.strip().lower().removesuffix(".appswitch")
    rows = list(filter(lists.is_audited, denials)) or sorted([*flows, *denials], key=lambda row: row["time"])
    if not rows:
        raise SwitchError(
            "no program of this host has used the outside in this period: run it with `appswitch run --egress-audit`, "
            "or give a longer --since"
        )
    latest, *others = dict.fromkeys(map(lists.reference, reversed(rows)))
    if others:
        warnings.append(
            f"several programs have used the outside, and this list covers only the most recent (program {latest}). "
            f"For an earlier one ({format_names(others)}), run `appswitch policy suggest --allow-list {others[0]}`"
        )
    return latest


def _nothing_recorded(program: str, rows: Sequence[Row]) -> SwitchError:
    if any(lists.selects(program, row) for row in rows):
        return SwitchError(f"program {program[:80]!r} has not used the outside in this period: its list is `none`")
    hint = suggestion(program, sorted({row["client"] for row in rows}))
    return SwitchError(
        f"nothing is recorded for program {program[:80]!r} in this period{hint}: give its name or ID as "
        "`appswitch flows` shows it, or a longer --since"
    )
