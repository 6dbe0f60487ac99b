"""epoll_create(2): made natively. It is trapped so that the worker knows who has epolls.

When connect() puts another socket in the place of the caller's, it registers that one where the caller's was.
"""

from __future__ import annotations

from appswitch.linux.seccomp import Call
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


def create(worker: Worker, program: TrappedProgram, call: Call) -> None:
    program.epolls.on_create()
    program.proceed(call)
