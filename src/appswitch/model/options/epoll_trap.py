"""Decides whether a program's epoll_ctl() is trapped without being asked for (`--trap-epoll=auto`).

The trap slows down a program that changes its registrations for each request. So only those commands get it that were
measured to gain: they register a socket once, before they connect it.

`auto` leaves the trap off in containers, under the ptrace and kernel generators, with `--restart-calls never`, and
under a debugger.
"""

from collections.abc import Sequence

_TESTED_COMMANDS = ("nginx", "nginx-debug")


def is_tested(argv: Sequence[str]) -> bool:
    """Return whether the trap is known to suit a command, under a switch without the epoll reader."""
    return bool(argv) and argv[0].rpartition("/")[2] in _TESTED_COMMANDS
