"""`appswitch ps`: lists the programs of this host or of all, their connections, or the listeners on one port."""

from appswitch.cli.ask import ask
from appswitch.cli.fanout import Fanout
from appswitch.cli.main import print_stderr
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import Row, age_since
from appswitch.cli.output.listing import PART_CELLS, Columns
from appswitch.cli.parsing.options import Command, Option, UsageError, Values
from appswitch.control import listings
from appswitch.control.requests import ListPrograms, ListServices
from appswitch.model.address import pack, unpack
from appswitch.model.identity import vip_behind
from appswitch.util.text.number import whole

_MAX_ENTRIES = 2


def _allow_cell(row: Row) -> str:
    if (entries := row.get("allow_list")) is None:
        return ""
    more = f" +{len(entries) - _MAX_ENTRIES}" if len(entries) > _MAX_ENTRIES else ""
    return (" ".join(entries[:_MAX_ENTRIES]) or "none") + more


_PROGRAM_COLUMNS = Columns(
    "ID PID USER NAME VIP TAGS PORTS GENERATOR ALLOW AGE COMMAND",
    droppable="USER VIP AGE PID ALLOW",
    computed={
        **PART_CELLS,
        "PORTS": lambda row: row["services"],
        "GENERATOR": lambda row: row.get("generator") or "seccomp",
        "ALLOW": _allow_cell,
        "AGE": lambda row: age_since(row["since"]),
    },
    defaults=(("GENERATOR", "seccomp"), ("ALLOW", "")),
)
_PROBLEM_COLUMNS = Columns("ID PID PROBLEM", droppable="", computed={"PROBLEM": lambda row: row.get("problem")})
_PORT_COLUMNS = Columns(
    "PORT PROTOCOL PID USER NAME VIP BOUND PUBLISHED COMMAND", droppable="BOUND VIP USER PUBLISHED", computed=PART_CELLS
)
#: These keys come first in each JSON object.
_FIRST_KEYS = dict.fromkeys(("id", "pid", "uid", "user"))


def main(values: Values) -> int:
    if values.flag("--all-hosts"):
        return _list_all_hosts(values)
    if (port := values.one("--port")) is not None:
        return listing.show(values, _PORT_COLUMNS, lambda: _fetch_listeners(values, port))
    if values.flag("--connections"):
        return _list_connections(values)
    return listing.show(values, _PROGRAM_COLUMNS, lambda: _fetch_programs(values), _PROBLEM_COLUMNS)


def _list_all_hosts(values: Values) -> int:
    """List the programs of all hosts. The exit code is 1 if a host has not answered."""
    for option in filter(values.flag, ("--connections", "--port")):
        raise UsageError(f"{option} works only for this host: leave out --all-hosts, or use `appswitch services`")
    problems: list[str] = []

    def fetch() -> list[Row]:
        fanout = Fanout(values)
        rows = listings.programs(fanout.ask_all(ListPrograms(), None))
        problems[:] = fanout.problems
        return [{"host": None} | _FIRST_KEYS | row for row in rows]

    def with_host(columns: Columns) -> Columns:
        return columns._replace(header=f"HOST {columns.header}")

    exit_code = listing.show(values, with_host(_PROGRAM_COLUMNS), fetch, with_host(_PROBLEM_COLUMNS))
    return max([exit_code, *(print_stderr(problem, 1) for problem in problems)])


def _list_connections(values: Values) -> int:
    """List the open connections, with a row for each end (client or server side) that is on this host."""
    names_by_vip: dict[str, set[str]] = {}

    def fetch() -> list[Row]:
        ends: list[Row] = ask(values, ListPrograms(connections=True))
        names_by_vip.clear()
        if ends and (values.one("--output") != "json" or values.flag("--filter")):
            for row in (*ask(values, ListServices()), *ask(values, ListPrograms())):
                if row["name"]:
                    names_by_vip.setdefault(row["vip"], set()).add(row["name"])
        return ends

    def peer_name(end: Row) -> list[str]:
        if end.get("peer_part"):  # an entry of an application file, such as shop/api
            return [end["peer_part"]]
        peer_ip = end["peer"].rpartition(":")[0].strip("[]")
        vip = unpack(vip_behind(pack(peer_ip)))
        return sorted(names_by_vip.get(vip, ())) if end["transport"] != "ingress" else []  # an outside client has none

    header = "PROGRAM NAME LOCAL PEER SIDE TRANSPORT PEER_NAME PEER_HOST"
    computed = PART_CELLS | {"PEER_NAME": peer_name, "PEER_HOST": lambda end: end.get("peer_host")}
    if values.flag("--wide"):
        header += " CAPTURE_PID CAPTURE_FILTER"
        computed |= {
            "CAPTURE_PID": lambda end: end.get("capture_pid"),
            "CAPTURE_FILTER": lambda end: end.get("capture_filter"),
        }
    columns = Columns(header, "TRANSPORT PROGRAM LOCAL", computed, defaults=(("PEER_HOST", None),))
    return listing.show(values, columns, fetch)


def _fetch_programs(values: Values) -> list[Row]:
    return [_FIRST_KEYS | row for row in listings.programs(ask(values, ListPrograms()))]


def _fetch_listeners(values: Values, text: str) -> list[Row]:
    """Return the processes that listen on the port in `text`, or are published at it."""
    if (port := whole(text, 1, 65535)) is None:
        raise UsageError(f"--port takes a port from 1 to 65535, not {text!r}")
    if values.flag("--connections"):
        raise UsageError("--port and --connections are mutually exclusive")
    return listings.programs(ask(values, ListPrograms(port=port)))


COMMAND = Command(
    "ps",
    "[OPTIONS]",
    "List the programs that are running under the switch.",
    (
        Option("--all-hosts", "", "list those of all hosts; the exit code is 1 if one is not reached"),
        Option("--connections", "", "list their connections instead, with each end that is on this host"),
        Option("--port", "PORT", "list the processes that listen on this TCP or UDP port, or are published at it"),
        *listing.OPTIONS,
    ),
    main,
    """
JSON: [{id, pid, uid, user, name, part, vip, tags: [text], engine_tags: [text], command, since (ISO 8601),
services: [port], generator: seccomp | ptrace | kernel, fenced}]. `part` is api for the part shop/api of an
application, else null. The table shows GENERATOR (how calls are trapped) unless all programs use seccomp.
`fenced` is why a program has its own worker, or null. A program that needs attention also has a `problem`. One that
has outlived its switch must be restarted: it has a `problem`, and its id is null.
A program whose allow list is enforced also has `allow_list`: [text], and ALLOW shows the first entries.
With --all-hosts, each program also has its `host`.
With --connections: [{program (id), name, part, local, peer, peer_part (as shop/api, or null), side: client | server,
transport: unix | tcp | remote | egress | ingress | kernel | fallback, peer_host (another host, or null), capture_pid,
capture_filter}]; local and peer have virtual IPs, as "ip:port". The table's PEER_NAME names programs of this host, and
services of all hosts. tcpdump sees the packets with capture_filter, in the network namespace of capture_pid, or in the
host's if that is null. --wide adds both to the table.
--port shows what the host's `lsof -i`, `fuser` and `ss -p` cannot, because a program's listener is not a TCP socket of
the host: [{port (of the program), protocol: tcp | udp, pid, command, program (id), uid, name, part, vip, bound,
published: ["ip:port"], user}], a line for each process that has the listener open.""",
)
