"""What a command does differently while a runner's delegate carries it out (`launch/delegation.py`).

A delegate has the runner's session, limits and cgroup. So it starts no lasting process, and executes no program.
"""

from collections.abc import Mapping, Sequence

_is_active = False


class CommandDeclined(BaseException):
    """The command must begin again in its own process. Nothing may have been changed yet."""


class Execution(BaseException):
    """The command's own process is to execute a program."""

    def __init__(self, argv: Sequence[str], env: Mapping[bytes, bytes]) -> None:
        self.argv, self.env = list(argv), dict(env)


def begin() -> None:
    global _is_active
    _is_active = True


def is_active() -> bool:
    return _is_active


def decline() -> None:
    """Raise CommandDeclined in a delegate, and do nothing in a command's own process."""
    if _is_active:
        raise CommandDeclined
