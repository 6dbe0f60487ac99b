"""Handles epoll_create(2), which runs natively. It is trapped only so that the worker knows which programs have epolls.

When connect() replaces a socket, it must move the socket's epoll registrations to the replacement.
"""

from __future__ import annotations

from appswitch.linux.seccomp import Call
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


def create(worker: Worker, program: TrappedProgram, call: Call) -> None:
    program.epolls.on_create()
    program.proceed(call)
