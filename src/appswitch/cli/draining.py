"""The shared part of `drain`, `undrain` and `stop`: selects programs, and sends the request to their hosts.

A drained program gets no new connections. A part is one entry of an application file, and is written `shop/api`.
"""

from appswitch.cli.ask import ask
from appswitch.cli.fanout import Fanout
from appswitch.cli.output.formatting import Row, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Option, UsageError, Values, suggestion
from appswitch.control.errors import SwitchError
from appswitch.control.requests import Drain, ListPrograms, ListServices
from appswitch.model.address import pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Refusal, check_name
from appswitch.model.marks import DEFAULT_GRACE
from appswitch.model.serving.draining import STOP, DrainRequest
from appswitch.util.text.number import whole

OPTIONS = (
    Option("--program", "N", "the program with this number on this host, or on --host"),
    Option("--pid", "PID", "the program that this process belongs to"),
    Option("--host", "HOST", "only on this member of the cluster; . is this host"),
    OUTPUT,
    RUN_DIR,
)
DETAILS = """

NAME, or a virtual IP, means the programs that have it now, on all hosts; shop/api means one part of an application.
Root and the switch's user may name any program, other users their own. The exit code is 1 if a host was not reached or
a program was skipped; the rest is still done.

JSON: [{host (null outside a cluster), program, name, part, state, reason}]; program and name are null for a whole
host."""


class Selection(Fanout):
    """The programs that a command line selects, and the action for them. Raises UsageError or SwitchError.

    For `stop`, open connections get `seconds` to finish. SIGTERM goes to parents first, and after `grace` to the rest.
    """

    def __init__(self, values: Values, action: str, seconds: float = 0.0, grace: float = DEFAULT_GRACE) -> None:
        self._request = _parse_request(values, action, seconds)._replace(grace=grace)
        super().__init__(values)

    def execute(self) -> list[Row]:
        """Send the request to the hosts concerned, and return the new state of each selected program."""
        request, host_option = self._request, self._values.one("--host")
        # Program numbers and PIDs are local to a host, so they are never sent to all hosts.
        everywhere = host_option is None and request.programs is None and request.pid is None
        if request.name and app_tags.split(request.name)[1]:
            rows = self._send_to_part(request.name, None if everywhere else [self.resolve_host(host_option)])
        elif everywhere:
            rows = self._handled_rows(self.ask_all(_control_request(request), request.name))
        else:
            rows = self.send(self.resolve_host(host_option), request)
        if not rows and not self.problems:
            where = f" on {host_option}" if host_option not in (None, ".") else ""
            raise SwitchError(
                f"there is no such program{where}{self._name_hint()}: `appswitch services` and `appswitch ps` list them"
            )
        return rows

    def _send_to_part(self, label: str, hosts: list[str | None] | None) -> list[Row]:
        """Send the request for a part's programs, which it selects by number."""
        (name, part), wanted = app_tags.split(label), self._request.programs
        rows = []
        for host, numbers in self._find_part(label, hosts).items():
            selected = [number for number in numbers if wanted is None or number in wanted]
            rows += self.send(host, self._request._replace(name=name, programs=selected))
        return [row | {"part": part} for row in rows]

    def _find_part(self, label: str, hosts: list[str | None] | None) -> dict[str | None, list[int]]:
        """Return a part's program numbers on `hosts` (None for all)."""
        name, query = app_tags.split(label)[0], ListPrograms()
        numbers: dict[str | None, list[int]] = {}
        for row in self.ask_all(query, name) if hosts is None else self.ask(hosts, query):
            if row["id"] is not None and app_tags.label(row["name"], app_tags.pairs(row["tags"])) == label:
                numbers.setdefault(row["host"], []).append(row["id"])
        return numbers

    def _name_hint(self) -> str:
        """Return the part of the "no such program" error that repeats the name and suggests a similar one."""
        if not (name := self._request.name):
            return ""
        rows = [row for query in (ListServices(), ListPrograms()) for row in ask(self._values, query)]
        known = {word for row in rows for word in (row["name"], app_tags.row_label(row))} - {None, name}
        return f" as {name!r}{suggestion(name, sorted(known))}"

    def send(self, host: str | None, request: DrainRequest) -> list[Row]:
        return self._handled_rows(self.ask([host], _control_request(request)))

    def _handled_rows(self, answers: list[Row]) -> list[Row]:
        """Return the rows of the programs that were handled, and record the skipped ones as problems."""
        rows = []
        for row in answers:
            if "skipped" in row:
                self.add_problem(row["host"], row["skipped"])
            else:
                rows.append({key: row.get(key) for key in ("host", "program", "name", "part", "state", "reason")})
        return rows

    def report(self, rows: list[Row]) -> int:
        """Print the rows and the problems, and return the exit code."""
        header = ("HOST", "PROGRAM", "NAME", "STATE", "REASON")
        cells = [(row["host"], row["program"], app_tags.row_label(row), row["state"], row["reason"]) for row in rows]
        code = report(self._values, rows, header, cells) if rows else 0
        return max(code, self.report_problems())


def main(action: str, values: Values) -> int:
    selection = Selection(values, action)
    return selection.report(selection.execute())


def _control_request(request: DrainRequest) -> Drain:
    return Drain(**request._asdict(), list_skipped=True)


def _parse_request(values: Values, action: str, seconds: float) -> DrainRequest:
    if len(values.args) > 1:
        raise UsageError(f"unexpected argument {values.args[1]!r}: give only one name")
    program = _number_option(values, "--program")
    name = name_or_address(values.args[0]) if values.args else None
    programs = None if program is None else [program]
    request = DrainRequest(action, name, programs, _number_option(values, "--pid"), seconds)
    if request.is_for_host and action == STOP:
        raise UsageError("missing program: give NAME, --program N or --pid PID (`appswitch down` stops the switch)")
    if request.is_for_host and not values.flag("--host"):
        raise UsageError(f"missing what to {action}: give NAME, --program N, --pid PID or --host HOST")
    return request


def name_or_address(text: str) -> str:
    """Return a name, part or virtual IP in its canonical form. Raises UsageError if `text` is none of these."""
    if text.isdecimal():
        raise UsageError(f"{text} is not a name: write --program {text}, or --pid {text}")
    try:
        return unpack(pack(text))
    except ValueError:
        name, part = app_tags.split(text.lower())
        try:
            return f"{check_name(name)}/{part}" if part else check_name(text)
        except Refusal as refusal:
            raise UsageError(str(refusal)) from None


def _number_option(values: Values, option: str) -> int | None:
    text = values.one(option)
    number = None if text is None else whole(text, 1, 2**31)
    if text is not None and number is None:
        raise UsageError(f"{option} takes a number as `appswitch ps` shows it, not {text!r}")
    return number
