"""Tells an application's runner when a program of its copy listens, so that the runner need not poll the switch."""

from contextlib import suppress

from appswitch.control.channel import messages, notices
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.apps import app_tags
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker


class ListenerReports(WorkerExtension):
    """It must precede the extensions that delay listen(), because those do not all pass the call on."""

    provides = ProgramFeature.OPENED_PORTS

    def __init__(self, worker: Worker, _supervisor: SupervisorLink) -> None:
        self._run_dir = worker.settings.run_dir

    def attach(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        if app_tags.MANAGED in dict(program.identity.tags):
            self._report(program)  # this shows the runner that reports arrive, and replaces any that a restart has lost

    def delay_listen(self, program: TrappedProgram, call: Call) -> bool:
        self._report(program)
        return False

    def _report(self, program: TrappedProgram) -> None:
        tags = dict(program.identity.tags)
        if app_tags.FILE in tags:
            with suppress(OSError):  # the runner is gone, or has unread datagrams, which have the same effect
                notices.send_change(self._run_dir, program.identity.uid, tags[app_tags.FILE])
