"""`appswitch inspect`: shows the identity, programs, listeners, connections and denials of one service or program."""

from collections import Counter

from appswitch.cli.ask import ask
from appswitch.cli.commands import denials
from appswitch.cli.output.formatting import ReportTable, Row, age, age_since, health, local_time, report_all
from appswitch.cli.output.listing import Cells, Columns
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, UsageError, Values
from appswitch.control.listings import inspection, user_name
from appswitch.control.requests import Inspect
from appswitch.model.apps import app_tags

_MAX_ENTRIES = 5
#: The cells that are not simply a row's value under the column's lowercase name.
_CELLS: Cells = {
    "PART": lambda row: row.get("part"),  # the entry of an application file that the program runs
    "TAGS": app_tags.visible_tags,
    "PORTS": lambda row: row["services"],
    "AGE": lambda row: age(row["since_s"]) if "since_s" in row else age_since(row["since"]),
    "TIME": lambda row: local_time(row["time"]),
}


def main(values: Values) -> int:
    if len(values.args) != 1:
        raise UsageError("inspect takes one NAME, virtual IP, program id, pid or instance")
    result = inspection(ask(values, Inspect(target=values.args[0])))
    programs, services = result["programs"], result["services"]
    paths = dict.fromkeys((row["path"], row["path_reason"]) for row in programs if row.get("path"))
    summary = [
        ("name", app_tags.row_label(result)),
        ("state", health(Counter(row.get("state", "up") for row in services))),
        ("virtual ip", result["vip"]),
        ("owner", ", ".join(map(user_name, result["owners"]))),
        ("tags", [*result["tags"], *result.get("engine_tags", ())]),
        *(("path", f"{path}: {reason}") for path, reason in paths),
        ("programs", f"{len(programs)} on this host"),
        ("services", len(services)),
        ("connections", len(result["connections"])),
        ("denials", len(result["denials"])),
    ]
    summary += dict.fromkeys(line for row in programs for line in _allow_list_lines(row["options"]))
    summary += dict.fromkeys(("proxy", url) for row in programs if (url := row["options"].get("egress_proxy")))
    summary += dict.fromkeys(line for row in programs for line in _restart_lines(row))
    summary += dict.fromkeys(line for row in programs for line in _io_uring_lines(row))
    part = "PART" if any(row.get("part") for row in (*programs, *services)) else ""
    not_up = dict.fromkeys(  # a program may listen on one port with IPv4 and with IPv6
        (row["port"], row["protocol"], row["host"], row["program"], row["state"], row.get("state_reason"))
        for row in services
        if row.get("state", "up") != "up"
    )
    tables = [
        ReportTable(("WHAT", "VALUE"), summary),
        _table(f"{part} ID PID USER TAGS PORTS AGE COMMAND", programs, droppable="AGE USER"),
        _table(
            f"{part} PORT PROTOCOL HOST PROGRAM BOUND ADDRESS PUBLISHED TRANSPORT BALANCE WEIGHT AGE",
            services,
            droppable="AGE WEIGHT BALANCE TRANSPORT BOUND PROTOCOL",
        ),
        ReportTable(("PORT", "PROTOCOL", "HOST", "PROGRAM", "STATE", "REASON"), list(not_up)),
        ReportTable(("PROGRAM", "ACCESS", "PATH"), [row for program in programs for row in _sandbox_rows(program)]),
        ReportTable(("PROGRAM", "TRACED", "NAME", "REASON"), [row for each in programs for row in _traced_rows(each)]),
        _table("PROGRAM LOCAL PEER SIDE TRANSPORT", result["connections"]),
        _table("TIME CLIENT SERVICE DESTINATION PORT RULE", result["denials"], denials.CELLS, "DESTINATION"),
    ]
    return report_all(values, result, tables)


def _allow_list_lines(options: Row) -> list[tuple[str, str]]:
    if (entries := options.get("egress_allow")) is None:
        return []
    more = f" and {len(entries) - _MAX_ENTRIES:,} more: -o json lists all" if len(entries) > _MAX_ENTRIES else ""
    title = "allow list (audit)" if options["egress_audit"] else "allow list"
    return [(title, (" ".join(entries[:_MAX_ENTRIES]) or "none") + more)]


def _sandbox_rows(program: Row) -> list[tuple[int, str, str]]:
    paths_by_access = program["options"].get("sandbox") or {}
    return [(program["id"], access, path) for access, paths in paths_by_access.items() for path in paths]


def _traced_rows(program: Row) -> list[tuple[int, int, str, str]]:
    return [(program["id"], row["pid"], row["name"], row["reason"]) for row in program.get("traced", ())]


def _restart_lines(program: Row) -> list[tuple[str, str]]:
    if program.get("tracing_paused"):
        return [("restart calls", f"off for program {program['id']} while `appswitch debug` runs")]
    if program["options"].get("trap_epoll"):
        return [("trap epoll", "on"), ("restart calls", "always")]
    if call := program.get("interrupted_call"):
        return [("restart calls", f"auto: on for program {program['id']} since a signal interrupted {call}")]
    return [("restart calls", "always")] if program["options"].get("restart_calls") == "always" else []


def _io_uring_lines(program: Row) -> list[tuple[str, str]]:
    if program.get("io_uring_denied"):
        limit = ", but not in a sandbox" if program["options"].get("sandbox") else ""
        return [("io_uring", f"denied to program {program['id']}: --io-uring allows it{limit}")]
    return [("io_uring", "allowed")] if program["options"].get("io_uring") else []


def _table(header: str, rows: list[Row], cells: Cells | None = None, droppable: str = "") -> ReportTable:
    return ReportTable(header.split(), Columns(header, droppable, _CELLS | (cells or {})).cells(rows), droppable)


COMMAND = Command(
    "inspect",
    "[OPTIONS] NAME",
    "Show one service or program in detail, given by name, hostname, part, virtual IP, program ID, PID or instance.",
    (OUTPUT, RUN_DIR),
    main,
    """
It shows the identity, the programs and connections on this host, the listeners on all hosts, the state of
each one that is not up, and the last 20 denials. Only an instance's own host shows the reason for its state.
For a container of this host, it shows whether its path is direct or its engine's network, and why.
For a sandbox, it shows the access to each path: home (its lasting home), write, read, filtered (git's settings
without credentials), private (empty and in memory) or hidden.
It lists each process that AppSwitch traces, with the reason. `appswitch debug` lets a debugger attach to those.

JSON: {name, part, vip, owners: [uid], tags: [text], engine_tags: [text], programs: [as `ps`, with options,
interrupted_call, traced: [{pid, name, reason}], tracing_paused, io_uring_denied, path and path_reason],
services: [as `services`], connections: [as `ps --connections`], denials: [as `denials`]}.""",
    takes_args=True,
)
