"""Parks the listen() of a program with `--forward` until the supervisor has opened that port of the machine."""

import time
from functools import partial
from itertools import count

from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.answering.waiting_calls import WaitingCall
from appswitch.trap.extension import ProgramFeature, WorkerExtension
from appswitch.trap.listeners import listen_barrier
from appswitch.trap.program import TrappedProgram
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

#: Seconds after which listen() returns anyway. The port is then opened later.
_TIMEOUT = 2.0


class ForwardedListeners(WorkerExtension):
    """It must precede the other extensions that delay listen(), because it passes the call on to them."""

    provides = ProgramFeature.OPENED_PORTS

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker = worker
        self._supervisor = supervisor
        self._requests = count()
        self._waiting: dict[int, WaitingCall] = {}
        #: The call that is being passed on.
        self._finished: Call | None = None
        #: The numbers of the programs with the option.
        self._programs: set[int] = set()
        worker.listeners.on_sweep.append(self._keep_sweeping)

    def attach(self, program: TrappedProgram, message: messages.AttachProgram) -> None:
        if program.options.forward:
            self._programs.add(program.number)

    def detach(self, program: TrappedProgram) -> None:
        self._programs.discard(program.number)

    def delay_listen(self, program: TrappedProgram, call: Call) -> bool:
        if not program.options.forward or call is self._finished:
            return False
        request = next(self._requests)
        waiting = self._waiting[request] = self._worker.pending.park(program, call)
        waiting.at_end(partial(self._waiting.pop, request))
        waiting.until(time.monotonic() + _TIMEOUT, partial(self._finish, waiting))
        self._supervisor.send(messages.Listening(program.number, request))
        return True

    def on_message(self, message: Message) -> None:
        if not isinstance(message, messages.Forwarded):
            return
        if (program := self._worker.programs.get(message.number)) is not None:
            for text in message.notices:
                self._worker.notices.send(program, text)
        if (waiting := self._waiting.get(message.request)) is not None:
            waiting.resume(partial(self._finish, waiting))

    def _finish(self, waiting: WaitingCall) -> None:
        self._finished = waiting.call
        listen_barrier.reply_when_local(self._worker, waiting.program, waiting.call)

    def _keep_sweeping(self) -> None:
        """Keep looking for closed listeners, because the close of one that an earlier worker made is not reported."""
        programs = (self._worker.programs[number] for number in self._programs)
        if any(map(self._worker.listeners.of_program, programs)):
            self._worker.listeners.sweep_soon()
