"""Gives the servers of a copy their URLs: opens the machine's ports when they listen, and closes those they have left.

That concerns the parts of a Procfile, a start command, and the commands of `app run`. The switch is also told the state
of the part behind each port, so that it can hold the port while the part is down, and say why.
"""

import os
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from appswitch.app import servers, status
from appswitch.app.parts.readiness import Observation, ObservedProgram
from appswitch.app.plan import Plan
from appswitch.app.runner.instance import PartInstance
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ClosePort, OpenPort, ReportPartPorts
from appswitch.model.apps.focus import PartPort
from appswitch.model.apps.opening import MAX_OPENINGS


class UrlPorts:
    """`report` logs a message; it takes a part's key, an instance's name and the text."""

    def __init__(self, run_dir: RunDir, report: Callable[[str, str, str], None]) -> None:
        self._run_dir = run_dir
        self._report = report
        #: By a part's key, the ports that its processes have had. They last through its restarts.
        self._remembered: dict[str, set[int]] = {}
        #: By the number of a command's program, whether each port tried could be opened.
        self._of_commands: dict[int, dict[int, bool]] = {}
        self._reported: list[PartPort] | None = []

    def update_part(self, instance: PartInstance, program: ObservedProgram, ports: Collection[int]) -> None:
        """Follow an instance that serves these ports now. Raises SwitchError if the switch does not answer."""
        key, before = instance.part.key, dict(instance.opened)
        for port, problem in self._follow(program, instance.opened, ports, key).items():
            self._report(key, instance.name, f"warning: port {port} is not open to browsers, because {problem}")
        opened = {port for port, is_open in instance.opened.items() if is_open}
        is_complete = ports and instance.state != status.STARTING and instance.part.instances == 1
        self._remembered[key] = opened | (set() if is_complete else self._remembered.get(key, set()) - before.keys())
        if instance.state != status.STARTING:
            for port in sorted(opened - before.keys()):
                self._report(key, instance.name, f"also at {instance.url(port)}")

    def update_commands(self, programs: Sequence[ObservedProgram], observation: Observation) -> None:
        """Like `update_part`, for all commands of `app run`. Their output is not ours, so nothing is reported."""
        self._of_commands = {each.number: self._of_commands.get(each.number, {}) for each in programs}
        for program in programs:
            ports = servers.web_ports(observation.listeners_of(program))
            self._follow(program, self._of_commands[program.number], ports)

    def publish(self, plan: Plan, instances: Sequence[PartInstance]) -> None:
        """Tell the switch the ports of these instances and their states, if they have changed."""
        parts: dict[int, PartPort] = {}
        for instance in sorted(instances, key=lambda each: each.child is None):  # one that runs speaks for its part
            part, state = instance.part, instance.status().state
            for port in (*part.opens, *self._remembered.get(part.key, ())):
                parts.setdefault(port, PartPort(port, part.host, part.key, state))
        if (ports := sorted(parts.values())) == self._reported:
            return
        request = ReportPartPorts(file=plan.digest, folder=os.path.dirname(plan.file), ports=ports)
        try:
            self._reported = ports if client.request(self._run_dir, request)["is_known"] else None
        except client.Unsupported:  # the previous release's switch holds no ports
            self._reported = ports
        except SwitchError:
            self._reported = None

    def publish_again(self) -> None:
        """Make the next `publish` send its report, because the switch may be another one."""
        self._reported = None

    def _follow(
        self, program: ObservedProgram, opened: dict[int, bool], ports: Collection[int], key: str = ""
    ) -> dict[int, str]:
        """Make `opened` match the ports, unless there are none. Return why each new one that has failed did so."""
        for port in [port for port in opened if port not in ports] if ports else ():
            if opened[port]:
                with suppress(client.Refused, client.Unsupported):  # it then stays open until the program ends
                    client.request(self._run_dir, ClosePort(program=program.number, port=port))
            del opened[port]
        problems = {}
        for port in (each for each in ports if each not in opened):
            if sum(opened.values()) >= MAX_OPENINGS:
                problems[port] = f"a part has at most {MAX_OPENINGS} URLs: use `appswitch app browse` instead"
            elif problem := self._open(program, port, key):
                problems[port] = problem
            opened[port] = port not in problems
        return problems

    def _open(self, program: ObservedProgram, port: int, key: str) -> str:
        try:
            client.request(self._run_dir, OpenPort(program=program.number, port=port))
        except client.Refused as refusal:
            cause = str(refusal).partition(": ")[0]  # the switch's advice is for `appswitch run`
            if "the URL " in cause:  # it is another user's
                return f"{cause}: give this copy another name with --as NAME"
            return f"{cause}: free it or use another port, then run `appswitch app restart {key}`"
        return ""
