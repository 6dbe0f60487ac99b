"""What `drain`, `undrain` and `stop` share: which programs are meant, on which hosts."""

from __future__ import annotations

from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.main import complain
from appswitch.cli.options import OUTPUT, RUN_DIR, Option, UsageError, Values, suggestion
from appswitch.cli.output import printable, report
from appswitch.model.address import pack, unpack
from appswitch.model.draining import STOP, Request
from appswitch.model.identity import Refusal, check_name
from appswitch.model.number import whole
from appswitch.switch.paths import SwitchError

Row = dict[str, Any]

OPTIONS = (
    Option("--program", "N", "the program with this number on this host, or on --host"),
    Option("--pid", "PID", "the program that this process belongs to"),
    Option("--host", "HOST", "only on this member of the cluster; . is this host"),
    OUTPUT,
    RUN_DIR,
)
DETAILS = """

NAME, or a virtual IP, means the programs that have it now, on all hosts. Root and the switch's user may name any
program, other users their own.

JSON: [{host (null outside a cluster), program, name, state, reason}]; program and name are null for a whole host."""


class Selection:
    """`problems`: of the hosts that did not do what was asked. UsageError, SwitchError."""

    def __init__(self, values: Values, action: str, seconds: float = 0.0) -> None:
        self._values, self.request = values, _request(values, action, seconds)
        self._members = ask(values, {"op": "members"})
        self._own = next((member["name"] for member in self._members if member["own"]), None)
        self.problems: list[str] = []

    def carry_out(self) -> list[Row]:
        """The programs that were meant, as they are now."""
        rows = [row for host in self._hosts() for row in self.ask(host, self.request)]
        if not rows and not self.problems:
            where = f" on {host}" if (host := self._values.one("--host")) not in (None, ".") else ""
            raise SwitchError(f"there is no such program{where}: `appswitch services` and `appswitch ps` list them")
        return rows

    def ask(self, host: str | None, request: Request) -> list[Row]:
        message = {"op": "drain", **request._asdict()}
        try:
            rows = ask(self._values, message) if host == self._own else self._ask_other(host, message)
        except SwitchError as error:
            self.problems.append(str(error) if host == self._own else f"{host}: {error}")
            return []
        return [{"host": host} | {key: row[key] for key in ("program", "name", "state", "reason")} for row in rows]

    def _ask_other(self, host: str | None, message: Row) -> Any:
        found = ask(self._values, {"op": "hosts", "hosts": [host], "request": message})
        if host not in found["answers"]:
            raise SwitchError(printable(found["problems"].get(host, "it did not answer")))
        return found["answers"][host]

    def _hosts(self) -> list[str | None]:
        given, names = self._values.one("--host"), [member["name"] for member in self._members]
        if given in names:
            return [given]
        if given not in (None, "."):
            hint = suggestion(given or "", names)
            raise SwitchError(f"no member is called {given!r}{hint}: see `appswitch members`, or give . for this host")
        if given or self.request.name is None or not names:
            return [self._own]
        rows = ask(self._values, {"op": "services"})
        serving = {row["host"] for row in rows if self.request.name in (row["name"], row["vip"])}
        return [self._own, *sorted(serving - {self._own})]

    def report(self, rows: list[Row]) -> int:
        """The exit code."""
        header = ("HOST", "PROGRAM", "NAME", "STATE", "REASON")
        code = report(self._values, rows, header, [list(row.values()) for row in rows]) if rows else 0
        return max([code, *(complain(problem, 1) for problem in self.problems)])


def main(action: str, values: Values) -> int:
    selection = Selection(values, action)
    return selection.report(selection.carry_out())


def _request(values: Values, action: str, seconds: float) -> Request:
    if len(values.words) > 1:
        raise UsageError(f"there is no place for {values.words[1]!r}: give one name")
    program, name = _number(values, "--program"), _name(values.words[0]) if values.words else None
    request = Request(action, name, None if program is None else [program], _number(values, "--pid"), seconds)
    if request.of_host and action == STOP:
        raise UsageError("say which program: NAME, --program N or --pid PID (`appswitch down` ends the switch)")
    if request.of_host and not values.flag("--host"):
        raise UsageError(f"say what to {action}: NAME, --program N, --pid PID or --host HOST")
    return request


def _name(word: str) -> str:
    if word.isdecimal():
        raise UsageError(f"{word} is no name: write --program {word}, or --pid {word}")
    try:
        return unpack(pack(word))
    except ValueError:
        try:
            return check_name(word)
        except Refusal as refusal:
            raise UsageError(str(refusal)) from None


def _number(values: Values, option: str) -> int | None:
    given = values.one(option)
    number = None if given is None else whole(given, 1, 2**31)
    if given is not None and number is None:
        raise UsageError(f"{option} takes a number as `appswitch ps` shows it, not {given!r}")
    return number
