"""Notes a trapped epoll_create(2), because replacing a program's socket must then also update its epolls."""

from __future__ import annotations

from appswitch.linux.seccomp import Call
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


def create(worker: Worker, program: TrappedProgram, call: Call) -> None:
    program.epolls.on_create()
    program.proceed(call)
