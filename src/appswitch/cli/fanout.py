"""Sending one request to several hosts, and keeping track of those that did not carry it out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from appswitch.cli.ask import ask
from appswitch.cli.main import complain, warn
from appswitch.cli.options import Values, suggestion
from appswitch.cli.output import printable
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AskHosts, ControlRequest, GetStatus, ListMembers

Row = dict[str, Any]


class Fanout:
    """`own`: this host's name, None outside a cluster. `all`: the hosts that may have programs, in reach or not."""

    def __init__(self, values: Values) -> None:
        self._values = values
        members = ask(values, ListMembers())
        self._names = [member["name"] for member in members]
        self.own: str | None = next((member["name"] for member in members if member["own"]), None)
        self.all = [self.own] + [
            member["name"]
            for member in members
            if not member["own"]
            and (member["state"] != "left" or member.get("standby"))
            and member.get("kind", "switch") == "switch"
        ]
        self.problems: list[str] = []

    def host(self, given: str | None) -> str | None:
        """The host that a value of --host means. Raises SwitchError if there is none."""
        if given in self._names:
            return given
        if given is None or given == ".":
            return self.own
        hint = suggestion(given, self._names)
        raise SwitchError(f"unknown member {given!r}{hint}: see `appswitch members`, or give . for this host")

    def ask_all(self, request: ControlRequest, name: str | None) -> list[Row]:
        """Like `ask`, for every host. A restarted host that has not found its cluster yet knows no others to name."""
        alone = self.own is not None and len(self.all) == 1
        if alone and not ask(self._values, GetStatus()).get("policy", {}).get("synced", True):
            self.problems.append("no other host was asked: this one has not rejoined yet; see `appswitch status`")
        return self.ask(self.all, request, name)

    def ask(self, hosts: Sequence[str | None], request: ControlRequest, name: str | None = None) -> list[Row]:
        """The rows that these hosts answer, each with its `host`. Failures are added to `problems`.

        With `name`, a host that declines is no problem if it has no program of that name or virtual IP.
        """
        answers: dict[str | None, list[Row]] = {}
        if self.own in hosts:
            try:
                answers[self.own] = ask(self._values, request)
            except SwitchError as error:
                self.add_problem(self.own, str(error))
        if others := [host for host in hosts if host is not None and host != self.own]:
            try:
                found = ask(self._values, AskHosts(hosts=others, request=request.message(), name=name))
            except SwitchError as error:
                found = {"answers": {}, "problems": dict.fromkeys(others, str(error))}
            answers |= found["answers"]
            for host, text in sorted(found.get("warnings", {}).items()):
                warn(printable(f"{host}: {text}"))
            for host, problem in sorted(found["problems"].items()):
                self.add_problem(host, problem)
        return [{"host": host} | row for host in hosts for row in answers.get(host, ())]

    def add_problem(self, host: str | None, text: str) -> None:
        self.problems.append(text if host == self.own else printable(f"{host}: {text}"))

    def report_problems(self) -> int:
        """Print them, and return the exit code."""
        return max([0, *(complain(problem, 1) for problem in self.problems)])
