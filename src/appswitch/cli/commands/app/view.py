"""`appswitch app ps`, `logs` and `check`: the read-only subcommands.

A part is an entry of the application file, and a copy is one running application.
"""

import math
import shlex
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import islice

from appswitch.app import logs
from appswitch.app.copy import hosts, planning
from appswitch.app.copy.discovery import Run
from appswitch.app.copy.locate import Locator
from appswitch.app.file.document import EXTERNAL
from appswitch.app.output import Printer, color_states, has_color
from appswitch.app.parts import listing
from appswitch.app.runner import warnings
from appswitch.app.session import Session
from appswitch.cli.commands.app import arguments, stop
from appswitch.cli.commands.app.focus import warn_of_taken_ports
from appswitch.cli.main import print_result, print_stderr, warn
from appswitch.cli.output import layout
from appswitch.cli.output.formatting import Row, printable, report, table, terminal_width
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.features.forward.job import shown_command
from appswitch.model.apps.url_names import localhost_url
from appswitch.util.text.number import whole

COLUMNS = ["part", "state", "pid", "ports", "focus", "links", "detail"]
_LINES_PER_WRITE = 500

_DROPPABLE_COLUMNS = "NAME KIND PID"
#: These columns are the same for all parts of a copy.
_COPY_COLUMNS = ("app", "folder")


def ps(values: Values, _: list[str]) -> int:
    """List the parts of the selected copy, or with --all of every running copy."""
    columns, locator = COLUMNS, Locator(arguments.parse(values))
    if values.flag("--all"):
        runs = locator.copies.live_runs()
        columns = ["app", *columns[:-1], "folder"]
    else:
        runs = [locator.run()]
    rows = [row for run in runs for row in _with_other_hosts(values, locator, run, _rows(run))]
    if not rows and values.one("--output") != "json":
        if values.flag("--all"):
            return print_stderr("no application is running")
        return print_stderr(locator.copies.not_running_message(runs[0].name))
    if gone := dict.fromkeys(row["app"] for row in rows if row["folder_gone"]):
        warn(
            f"the folder of {', '.join(gone)} was removed or moved: `appswitch app prune` stops such copies, and "
            "`appswitch app up` in the new folder replaces them"
        )
    return report_parts(values, rows, columns)


def report_parts(values: Values, rows: list[Row], columns: list[str]) -> int:
    """Print the rows of `ps`."""
    if values.one("--output") == "json":
        return _report_columns(values, rows, [])
    if any("host" in row for row in rows):
        columns = _with_column(columns, "host", before="state")
    if any(row.get("published") for row in rows):
        columns = _with_column(columns, "published", before="focus")
    return _report_columns(values, [row | _cells(row) for row in rows], columns)


def _with_column(columns: list[str], name: str, before: str) -> list[str]:
    position = columns.index(before)
    return [*columns[:position], name, *columns[position:]]


def wants_other_hosts(values: Values) -> bool:
    """Return whether `ps` lists the parts of other hosts, if there are any."""
    return values.flag("--all-hosts") or not (values.one("--output") == "json" or values.flag("--all"))


def _with_other_hosts(values: Values, locator: Locator, run: Run, rows: list[Row]) -> list[Row]:
    """Add the rows of a copy's parts that do not run here, if they are wanted, and warn of conflicts between hosts."""
    if (found := hosts.find_parts(locator, run, ask_hosts=wants_other_hosts(values))) is None:
        return [row | {"host": None} for row in rows] if values.flag("--all-hosts") else rows
    plan, cluster = found
    for part in listing.duplicate_singletons(plan, cluster):
        places = [cluster.observed.host or "this host"] * cluster.runs_here(part.label) + cluster.hosts_of(part.label)
        warn(
            f"{part.key} is a singleton, but runs on {' and '.join(sorted(places))}, which divide its writes: run "
            f"`appswitch app down {part.key}` on all hosts but one"
        )
    for port, holders in listing.contested_ports(plan, cluster.observed):
        warn(
            f"{' and '.join(f'{label} on {host}' for label, host in holders)} each hold port {port}, so they share "
            "its connections: restart one, change a port, or set exclusive-ports = false if they are meant to share it"
        )
    is_spread = cluster.was_seen or run.status.distributed
    if values.flag("--all-hosts") or (is_spread and wants_other_hosts(values)):
        return listing.with_other_hosts(rows, plan, cluster)
    return rows


def _cells(row: Row) -> Row:
    """Return the cells of the table that differ from the JSON row. The state has the mark, because it is never cut."""
    mark = " (gone)" if row.get("folder_gone") else " (outdated)" if row.get("outdated") else ""
    return {"focus": _focus_cell(row), "state": row["state"] + mark}


def _focus_cell(row: Row) -> str:
    """Return the ports of the host's localhost that lead to a part, or else whether its copy is focused.

    Published ports are left out, because they may be at other addresses.
    """
    published = {address.rpartition(":")[2] for address in row.get("published", ())}
    ports = [port for port in map(str, row["localhost"]) if port not in published]
    return f"localhost:{','.join(ports)}" if ports else "yes" if row["focused"] else ""


def _report_columns(values: Values, rows: list[Row], columns: list[str]) -> int:
    if values.one("--output") == "json":
        return report(values, rows, [], [])
    return print_result(parts_table(rows, columns, terminal_width(), color=has_color(1)))


def _rows(run: Run) -> list[Row]:
    """Return a row for each instance of a copy's parts, with its ports if the switch answers."""
    current = run.current_status()
    if observed := listing.observe(run.run_dir, current):
        warn_of_taken_ports(run.name, observed)
    is_gone = run.is_live() and run.is_folder_gone()
    rows = listing.rows(current, observed, has_runner=run.state.has_runner(), is_folder_gone=is_gone)
    return rows + listing.container_rows(run.state, current, observed, is_folder_gone=is_gone)


def show_logs(values: Values, args: list[str]) -> int:
    """Print the stored logs of the named parts or of all. With --follow, continue with new lines from the runner."""
    tail = tail_option(values)
    locator = Locator(arguments.parse(values))
    run = locator.run()
    copy, current = run.state, run.current_status()
    keys = stop.select_parts(locator, current, args)
    printer = Printer((row.name for row in current.parts if row.key in keys), 1)
    hosts.name_hosts(hosts.find_parts(locator, run), keys, "logs")
    if not current.parts:
        return print_stderr(f"{current.name} has no logs: `appswitch app up` has not started it", 1)

    def stored(until: float) -> Iterator[logs.LogLine]:
        return logs.read(copy.logs, keys, tail, until)

    if values.flag("--follow") and (sock := copy.connect()) is not None:
        follow_logs(partial(Session, copy, sock), printer, keys if args else None, stored)
    else:
        print_stored(printer, stored(math.inf))
    return 0


def tail_option(values: Values) -> int | None:
    """Return the number of --tail, if it is given. Raises UsageError."""
    tail = None if (text := values.one("--tail")) is None else whole(text, 0, 10**9)
    if text is not None and tail is None:
        raise UsageError(f"--tail takes a number of lines, not {text[:80]!r}")
    return tail


def follow_logs(
    open_session: Callable[[Callable[[str, list[logs.LogLine]], None]], Session],
    printer: Printer,
    keys: list[str] | None,
    stored: Callable[[float], Iterator[logs.LogLine]],
) -> None:
    """Print the lines that are `stored` up to a time, and then the new ones of these parts, or of all for None."""
    backlog: list[logs.LogLine] = []

    def on_lines(key: str, lines: list[logs.LogLine]) -> None:
        if keys is None or key in ("", *keys):  # "" is the application as a whole
            backlog.extend(lines)

    with closing(open_session(on_lines)) as session:
        session.send("watch", follow=keys)
        session.wait(lambda: True)  # for the reply
        since = time.time()
        print_stored(printer, stored(since))
        while not session.is_closed:
            session.wait(lambda: bool(backlog))
            printer.lines(line for line in backlog if round(line.time, 6) > since)
            backlog.clear()


def print_stored(printer: Printer, lines: Iterator[logs.LogLine]) -> None:
    while batch := list(islice(lines, _LINES_PER_WRITE)):
        printer.lines(batch)


def check(values: Values, _: list[str]) -> int:
    plan = planning.load(Locator(arguments.parse(values)).default_copy())
    for warning in warnings.shared_hostnames(plan.parts.values(), {}):
        warn(warning)
    rows = [
        {
            "app": plan.name,
            "part": part.key,
            "name": part.label,
            "kind": part.kind,
            "instances": part.instances,
            "needs": part.needs,
            "links": [localhost_url(part.host, port) for port in part.opens],
            "folder": None if part.kind == EXTERNAL else part.folder,
            "command": part.command[2]
            if part.command[:2] == ["/bin/sh", "-c"]
            else shlex.join(shown_command(part.command)),
        }
        for part in plan.parts.values()
    ]
    return _report_columns(values, rows, ["part", "name", "kind", "needs", "links", "command"])


def parts_table(rows: Sequence[Row], columns: Sequence[str], width: int | None, *, color: bool) -> str:
    """Format these columns of the rows. If those of several copies are too wide, each copy gets a table of its own."""
    header = [name.upper() for name in columns]
    cells = [[printable(row[name]) for name in columns] for row in rows]
    if width is not None and "app" in columns and layout.total_width(layout.least_widths(header, cells, width)) > width:
        return _table_per_copy(rows, columns, width, color=color)
    text = table(header, cells, width, _DROPPABLE_COLUMNS)
    return color_states(text) if color and "state" in columns else text


def _table_per_copy(rows: Sequence[Row], columns: Sequence[str], width: int, *, color: bool) -> str:
    by_heading: dict[str, list[Row]] = {}
    for row in rows:
        by_heading.setdefault(printable(f"{row['app']} in {row['folder']}"), []).append(row)
    part_columns = [name for name in columns if name not in _COPY_COLUMNS]
    sections = []
    for heading, parts in by_heading.items():
        lines = parts_table(parts, part_columns, width - 2, color=color).splitlines()
        sections.append("\n".join([*layout.wrap(heading, width), *(f"  {line}" for line in lines)]))
    return "\n\n".join(sections)
