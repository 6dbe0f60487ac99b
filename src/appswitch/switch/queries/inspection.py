"""Builds the answer to `appswitch inspect`: `select` finds the target, and `compose` combines its listings' rows."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from appswitch.linux.process import procfs, program_processes
from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.model.address import pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers import detours
from appswitch.model.identity import Refusal, check_name
from appswitch.model.options import allow_list
from appswitch.model.sandbox import layout
from appswitch.model.serving import signal_handlers
from appswitch.switch import short_names
from appswitch.switch.api import documents
from appswitch.switch.queries.resolution import known_names, unknown_name_error
from appswitch.switch.queries.rows import InspectedProgramRow, InspectionRow, ProgramRow, TracedProcessRow
from appswitch.switch.queries.view import Row, format_endpoint
from appswitch.switch.registry import SIGNAL_TRACER, ProgramEntry
from appswitch.table.store import Table
from appswitch.trap.options import PTRACE
from appswitch.trap.tracer import PROCESS_NAME

#: Only the most recent denials are shown.
_MAX_DENIALS = 20


def select(
    text: str, entries: list[ProgramEntry], services: list[documents.Service], table: Table, own_host: str | None
) -> tuple[list[ProgramEntry], list[documents.Service]]:
    """Return the local programs and the cluster's services that `text` refers to. Raises SwitchError if there are none.

    `text` is a name, hostname, virtual IP, program id, pid or instance number. `own_host` is this host's name in its
    cluster.
    """
    if text.isascii() and text.isdecimal():
        number = int(text)
        for entry in entries:
            if number in (entry.number, entry.pid):
                return [entry], [row for row in services if row["host"] == own_host and row["program"] == entry.number]
        rows = [row for row in services if row["instance"] == number]
        programs = {row["program"] for row in rows if row["host"] == own_host}
        if rows:
            return [entry for entry in entries if entry.number in programs], rows
    vip = name = None
    application, part = app_tags.split(text.lower())  # in `shop/api`, the program `api` is a part of `shop`
    try:
        vip = pack(text)
    except ValueError:
        try:
            name = check_name(application)
        except Refusal:
            name = text
        name = short_names.full_name(table, name)
        vip = table.vip_of(name)
    at_vip = [entry for entry in entries if entry.identity.vip == vip]
    matching = [entry for entry in at_vip if name in (None, entry.identity.name, entry.hostname)]
    vip_text = unpack(vip) if vip is not None else None
    rows = [row for row in services if row["vip"] == vip_text and name in (None, row["name"], row["hostname"])]
    if part is not None:
        matching = [entry for entry in matching if entry.identity.part == part]
        rows = [row for row in rows if row["part"] == part]
    if not matching and not rows:
        labels = {entry.identity.label for entry in entries if entry.identity.part}
        labels |= {app_tags.row_label(row) for row in services if row["part"]}
        raise unknown_name_error(text, known_names(table, entries) | labels)
    return matching, rows


def compose(
    table: Table,
    entries: list[ProgramEntry],
    programs: list[ProgramRow],
    services: list[documents.Service],
    connections: list[documents.Connection],
    denials: list[documents.Denial],
) -> InspectionRow:
    """Return the document for the selected programs and services, with their connections and denials."""
    rows: list[ProgramRow | documents.Service] = [*programs, *services]
    numbers = {entry.number for entry in entries}
    name = rows[0]["name"]
    # These are the names under which the services appear in denials.
    labels = {name} if name else {format_endpoint(row["vip"], row["port"]) for row in services}
    labels |= {app_tags.row_label(row) for row in rows if row["part"]}
    return {
        "name": name,
        "part": rows[0]["part"] if len({row["part"] for row in rows}) == 1 else None,
        "vip": rows[0]["vip"],
        "owners": sorted({row["uid"] for row in rows}),
        "tags": sorted({tag for row in rows for tag in row["tags"]}),
        "engine_tags": sorted({tag for row in rows for tag in row["engine_tags"]}),
        "programs": [
            _inspected(table, *each) for each in zip(programs, entries, _traced_processes(entries), strict=True)
        ],
        "services": services,
        "connections": [row for row in connections if row["program"] in numbers],
        "denials": [row for row in denials if row["program"] in numbers or row["service"] in labels][-_MAX_DENIALS:],
    }


def _inspected(
    table: Table, row: ProgramRow, entry: ProgramEntry, traced: list[TracedProcessRow]
) -> InspectedProgramRow:
    """Add a program's options to its row and, for a container, which path it takes and why."""
    engine_namespace = table.engine_namespaces.of(entry.container)
    path, reason = (None, None) if engine_namespace is None else detours.describe(engine_namespace)
    return {
        **row,
        "options": _options_as_given(entry),
        "interrupted_call": entry.interrupted_call,
        "traced": traced,
        "tracing_paused": entry.is_tracing_paused,
        "io_uring_denied": entry.was_denied_ring,
        "path": path,
        "path_reason": reason,
    }


def _options_as_given(entry: ProgramEntry) -> Row:
    options = entry.options
    return {
        "transport": options.transport,
        "balance": options.balance,
        "egress": options.egress,
        "egress_allow": allow_list.entries_of(options.egress_allow) if options.egress_allow else None,
        "egress_audit": options.egress_audit,
        "sandbox": layout.describe(entry.sandbox_layout()) if options.sandbox else None,
        "egress_proxy": options.proxies.used and options.proxies.used.url,
        "no_proxy": options.proxies.no_proxy.split() if options.proxies.used else [],
        "direct_dns": options.direct_dns,
        "restart_calls": options.restart_calls,
        "trap_epoll": options.traps_epoll,
        "io_uring": options.io_uring,
        "wait_for": [f"{name}:{port}" if port else name for name, port, _ in options.wait_for],
        "wait_timeout": options.wait_timeout,
        "wait_in_background": options.wait_in_background,
        "expose": [f"{endpoint}:{endpoint.port}" for exposure in options.expose for endpoint in exposure.places()],
        "open": [f"{host_port}:{port}" for host_port, port in options.open],
        "forward": options.forward,
        "link": [f"{alias}={name}" for alias, name in options.link.items()],
    }


def _traced_processes(entries: Sequence[ProgramEntry]) -> list[list[TracedProcessRow]]:
    """Return the traced processes of each program, by rising pid. This reads /proc, and does not ask the tracers."""
    have_tracers = [entry.options.generator == PTRACE or SIGNAL_TRACER in entry.fds for entry in entries]
    processes = sorted(program_processes.scan()) if any(have_tracers) else []
    return [
        list(_traced_rows(entry, processes)) if has else [] for entry, has in zip(entries, have_tracers, strict=True)
    ]


def _traced_rows(entry: ProgramEntry, processes: list[ProcessInfo]) -> Iterator[TracedProcessRow]:
    with suppress(OSError):  # the program's namespace is gone
        processes = program_processes.select(processes, [entry.namespace])
    for process in processes:
        tracers = {procfs.tracer_of(tid) for tid in procfs.threads(process.pid)} - {0}
        if any(procfs.command(tracer)[:1] == [f"{PROCESS_NAME} {entry.pid}"] for tracer in tracers):
            with suppress(OSError):  # it has exited
                yield {
                    "pid": process.pid,
                    "name": procfs.process_name(process.pid),
                    "reason": _reason_for_tracing(entry, process),
                }


def _reason_for_tracing(entry: ProgramEntry, process: ProcessInfo) -> str:
    """Return why a process is traced. Raises OSError if it has exited."""
    if entry.options.generator == PTRACE:
        return "the program uses the ptrace generator"
    if entry.options.traps_epoll:
        return "the program has --trap-epoll"
    if entry.options.restarts_all_calls:
        return "the program has --restart-calls always"
    if entry.interrupted_call is not None:
        return f"a signal interrupted {entry.interrupted_call} in the program"
    filters = max(program_processes.status_numbers(process.thread, b"Seccomp_filters:"), default=0)
    handled = procfs.dispositions(process.thread).handled
    return signal_handlers.reason_for_tracing(handled, has_own_filter=filters > entry.seccomp_filters)
