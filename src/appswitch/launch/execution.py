"""Finds a program and executes it in this process, as execvp(3) does. It imports almost nothing, for a fast start."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import errno
import os
import sys
lazy from collections.abc import Mapping, Sequence
lazy from typing import NoReturn

#: The exit codes of `appswitch run` itself, as those of env(1).
EXIT_FAILURE = 125
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127

_SHELL = "/bin/sh"
# CPython ignores these signals at startup (Python/pylifecycle.c), whatever their inherited disposition was.
_IGNORED_BY_PYTHON = (_signal.SIGPIPE, _signal.SIGXFSZ)
#: The compiled launcher lists those that were ignored already in this -X option of Python (native/launcher/signals.c).
_IGNORED_OPTION = "appswitch_ignored"


class NotFound(Exception):
    """The command does not exist (exit code 127)."""


class NotExecutable(Exception):
    """The command's file exists, but cannot be executed (exit code 126)."""


def find_program(name: str, environ: Mapping[str, str]) -> str:
    """Return the file that execvp(3) would execute. Raises NotFound or NotExecutable."""
    if "/" in name:
        if not os.path.exists(name):
            raise NotFound(f"{name}: not found")
        if os.path.isdir(name) or not os.access(name, os.X_OK):
            raise NotExecutable(f"{name}: {'a directory' if os.path.isdir(name) else 'not executable'}")
        return name
    unusable = ""
    for directory in environ.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(directory, name)
        if os.path.isfile(path):
            if os.access(path, os.X_OK):
                return path
            unusable = unusable or path
    if unusable:
        raise NotExecutable(f"{unusable}: not executable")
    raise NotFound(f"{name}: not found on PATH")


def inherited_ignored_signals() -> list[int]:
    """Return which of the signals that Python ignores were inherited so. Without the launcher, none is known to be."""
    listed = str(sys._xoptions.get(_IGNORED_OPTION, "")).split(",")
    return [number for number in _IGNORED_BY_PYTHON if str(number) in listed]


def restore_signals() -> None:
    """Give the signals that Python ignores their inherited dispositions. Call this right before an exec."""
    ignored = inherited_ignored_signals()
    for number in _IGNORED_BY_PYTHON:
        _signal.signal(number, _signal.SIG_IGN if number in ignored else _signal.SIG_DFL)


def exec_program(path: str, argv: Sequence[str], environment: Mapping[bytes, bytes]) -> NoReturn:
    """Execute the program in this process, with the inherited signal dispositions. Raises NotFound or NotExecutable."""
    restore_signals()
    try:
        try:
            os.execve(path, list(argv), environment)
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
            os.execve(_SHELL, [_SHELL, path, *argv[1:]], environment)  # as execvp(3) does
    except OSError as error:
        if error.errno == errno.ENOENT:
            reason = "its interpreter was not found" if os.path.exists(path) else "not found"
            raise NotFound(f"{argv[0]}: {reason}") from None
        raise NotExecutable(f"{argv[0]}: {error.strerror}") from None
