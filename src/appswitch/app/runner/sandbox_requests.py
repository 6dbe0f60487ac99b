"""Answers the commands that run inside a copy's sandbox. Their requests are untrusted, and carry no plan and no path.

    watch    {follow}; only subscribes to events
    ps       {all_hosts, if_spread}; answers with the rows of `app ps`, on request also those of other hosts
    logs     {keys, tail, until}; answers with the first stored lines of these parts
    more     answers with the next stored lines, or with none at their end
    restart  {keys, numbers, all_at_once}; restarts these parts, or some of their instances, as they were planned
    halt     halts the restart that this connection has requested
An answer is a `result` event.

A confined program can run `app ps`, `logs`, `restart` and `up` for its own copy, even after all parts have failed. `up`
is a `restart` of the instances that are down. No other program with a sandbox or an allow list can control an
application. A `restart` from inside picks up changed source code, but no edit of app.toml, a Procfile or an env file.
"""

from collections.abc import Iterator
from itertools import islice

from appswitch.app import logs
from appswitch.app.logs import LogLine
from appswitch.app.parts import listing, remote_parts
from appswitch.app.runner.runner import Runner
from appswitch.app.runner.turns import Turns
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux.process import procfs

#: The number of commands from a sandbox at a time. Further ones are refused.
MAX_CONNECTIONS = 16
_LINES_PER_ANSWER = 2000
_MAX_TAIL = 10**9


class SandboxRequests:
    """The requests of one connection."""

    def __init__(self, state: StateDir, runner: Runner, turns: Turns) -> None:
        self._turns = turns
        self._state = state
        self._runner = runner
        self._lines: Iterator[LogLine] = iter(())

    def answer(self, message: wire.Message, *, is_ending: bool) -> object:
        """Carry out a request, and return its result. Raises SwitchError to refuse it."""
        runner = self._runner
        match message:
            case {"op": "watch"}:
                return None
            case {"op": "ps"}:
                run = RunStatus(runner.plan.name, runner.plan.file, boot=procfs.boot_id(), parts=runner.rows())
                rows = listing.rows(run, listing.observe(self._state.run_dir, run), has_runner=True)
                if message.get("all_hosts") or (message.get("if_spread") and runner.distributed):
                    cluster = remote_parts.find(self._state.run_dir, runner.plan, ask_hosts=False)  # that could block
                    return listing.with_other_hosts(rows, runner.plan, cluster)
                return rows
            case {"op": "logs", "keys": list(keys), "tail": int() | None as tail, "until": float(until)}:
                limit = None if tail is None else min(max(tail, 0), _MAX_TAIL)
                self._lines = logs.read(self._state.logs, self._known(keys), limit, until)
                return self._next_lines()
            case {"op": "more"}:
                return self._next_lines()
            case {"op": "restart", "keys": list(keys)}:
                if is_ending:
                    raise SwitchError(f"{runner.plan.name} is stopping: run `appswitch app up` outside the sandbox")
                request = runner.restart_request(self._known(keys))._replace(
                    numbers=self._known_numbers(message.get("numbers", {})),
                    all_at_once=message.get("all_at_once") is True,
                )
                self._turns.apply(self, request)
                return None
            case {"op": "halt"}:
                self._turns.halt(self, "the command has stopped waiting")
                return None
        raise SwitchError("a sandbox can only list, read the logs of, and restart its application's parts")

    def _known(self, keys: list[object]) -> list[str]:
        """Return those of the keys that name a part of the plan."""
        return [key for key in self._runner.plan.parts if key in keys]

    def _known_numbers(self, numbers: object) -> dict[str, list[int]]:
        """Return those of the numbers, by key, that name an instance of the plan. Raises SwitchError."""
        if not isinstance(numbers, dict) or not all(isinstance(each, list) for each in numbers.values()):
            raise SwitchError("the request is malformed: `numbers` must have a list for each part")
        return {
            key: [number for number in range(1, part.instances + 1) if number in numbers[key]]
            for key, part in self._runner.plan.parts.items()
            if key in numbers
        }

    def _next_lines(self) -> list[LogLine]:
        try:
            return list(islice(self._lines, _LINES_PER_ANSWER))
        except OSError as error:
            raise SwitchError(f"the logs cannot be read ({error.strerror}): try again") from None
