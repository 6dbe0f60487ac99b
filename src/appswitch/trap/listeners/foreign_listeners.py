"""Checks accept() on a listener that another program has created and passed on.

Only a program of the listener's identity may serve its clients (`model/serving/takeover.py`).

If a program with another name, virtual IP or user receives the listener, its accept() fails, except under the kernel
generator. Such a receiver cannot keep the listener alive either, because the switch shuts the listener down when the
program that created it exits.
"""

import errno
import logging

from appswitch.model.serving.takeover import may_take_over
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")


def check_accept(worker: Worker, program: TrappedProgram, listener: Listener) -> None:
    """Raise Failure(EPERM) unless the program may accept on the listener. If it may, it claims the listener."""
    allowed = may_take_over(program.identity, listener.row)
    if listener.cookie not in program.foreign_listeners:
        program.foreign_listeners.add(listener.cookie)
        if allowed:
            worker.listeners.claim(program)
        else:
            log.warning(
                "%s (program %d) may not accept on port %d of program %d: its name, address or user differs",
                program.identity.label, program.number, listener.row.port, listener.program,
            )  # fmt: skip
    if not allowed:
        raise Failure(errno.EPERM)
