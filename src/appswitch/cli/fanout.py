"""Sends one control request to several hosts of the cluster, and collects the failures. Used by `tag` and `drain`."""

from collections.abc import Sequence

from appswitch.cli.ask import ask
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.output.formatting import Row, printable
from appswitch.cli.parsing.options import Values, suggestion
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AskHosts, ControlRequest, GetStatus, ListMembers


class Fanout:
    """Sends requests to the cluster's hosts through the local switch, and records failures in `problems`.

    `local_host` is this host's name, or None outside a cluster. `all_hosts` are those that may have programs.
    """

    def __init__(self, values: Values) -> None:
        self._values = values
        members = ask(values, ListMembers())
        self._member_names = [member["name"] for member in members]
        self.local_host: str | None = next((member["name"] for member in members if member["own"]), None)
        other_switches = [row for row in members if not row["own"] and row.get("kind", "switch") == "switch"]
        # A host that has left still has programs if they wait in standby for its next switch.
        others = [row["name"] for row in other_switches if row["state"] != "left" or row.get("standby")]
        self.all_hosts = [self.local_host, *others]
        self.problems: list[str] = []

    def resolve_host(self, option: str | None) -> str | None:
        """Return the host that a value of --host selects. Raises SwitchError if it is not a member."""
        if option in self._member_names:
            return option
        if option is None or option == ".":
            return self.local_host
        hint = suggestion(option, self._member_names)
        raise SwitchError(f"unknown member {option!r}{hint}: see `appswitch members`, or give . for this host")

    def ask_all(self, request: ControlRequest, name: str | None) -> list[Row]:
        """Like `ask`, for all hosts. Record a problem if this host has restarted and does not know the others yet."""
        alone = self.local_host is not None and len(self.all_hosts) == 1
        if alone and not ask(self._values, GetStatus()).get("policy", {}).get("synced", True):
            self.problems.append("no other host was asked: this one has not rejoined yet; see `appswitch status`")
        return self.ask(self.all_hosts, request, name)

    def ask(self, hosts: Sequence[str | None], request: ControlRequest, name: str | None = None) -> list[Row]:
        """Send the request to `hosts`, and return their rows, each with a `host` key. Add failures to `problems`.

        If `name` is given, ignore a refusal from a host that has no program with that name or virtual IP.
        """
        answers: dict[str | None, list[Row]] = {}
        if self.local_host in hosts:
            try:
                answers[self.local_host] = ask(self._values, request)
            except SwitchError as error:
                self.add_problem(self.local_host, str(error))
        if others := [host for host in hosts if host is not None and host != self.local_host]:
            try:
                reply = ask(self._values, AskHosts(hosts=others, request=request.message(), name=name))
            except SwitchError as error:
                reply = {"answers": {}, "problems": dict.fromkeys(others, str(error))}
            answers |= reply["answers"]
            for host, text in sorted(reply.get("warnings", {}).items()):
                warn(printable(f"{host}: {text}"))
            for host, problem in sorted(reply["problems"].items()):
                self.add_problem(host, problem)
        return [{"host": host} | row for host in hosts for row in answers.get(host, ())]

    def add_problem(self, host: str | None, text: str) -> None:
        self.problems.append(text if host == self.local_host else printable(f"{host}: {text}"))

    def report_problems(self) -> int:
        """Print the problems, and return the exit code."""
        return max([0, *(print_stderr(problem, 1) for problem in self.problems)])
