"""Lets one command at a time deploy an application."""

import time

from appswitch.app.runner import updates
from appswitch.app.runner.runner import Runner
from appswitch.app.runner.updates import DeployRequest
from appswitch.app.status import RunnerBusy, running_step_message

#: Seconds after its deploy for which a command may still read the result, before the next deploy changes the states.
_REPORT_TIME = 5.0


class Turns:
    """Passes the commands' requests to the runner. A command is identified by any object, such as its connection."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._owner: object | None = None
        self._report_time = 0.0
        self._expires_at = 0.0

    def apply(self, command: object, request: DeployRequest, *, is_attached: bool = False) -> None:
        """Apply a request. Raises RunnerBusy if it would disturb a running step, or another command's deploy."""
        instances = self._runner.all_instances()
        if step := updates.disturbed_step(request, instances):
            raise RunnerBusy(running_step_message(step))
        is_deploy = any(updates.replaces(request, instance) for instance in instances)
        overlaps = any(key in request.start for key in self._runner.deploy.status().keys)
        if (is_deploy or overlaps) and self._is_taken():
            raise RunnerBusy("another command is still deploying: let it finish, or press Ctrl-C there")
        self._runner.apply(request)
        if is_deploy or overlaps:
            self._owner = command
            self._report_time = 0.0 if is_attached else _REPORT_TIME

    def halt(self, command: object, reason: str) -> None:
        """Halt the deploy if it is this command's."""
        if command is self._owner:
            self._runner.deploy.halt(reason)

    def renew(self) -> None:
        """Extend the current turn while its deploy lasts. Call this before each `Runner.reconcile`."""
        if self._runner.deploy.is_active:
            self._expires_at = time.monotonic() + self._report_time

    def leave(self, command: object) -> None:
        """Forget a command that has disconnected. Its deploy continues, and the next command may take that over."""
        if command is self._owner:
            self._owner = None

    def _is_taken(self) -> bool:
        deploy = self._runner.deploy
        if self._owner is None or deploy.needs_another_command:
            return False
        return deploy.is_active or time.monotonic() < self._expires_at
