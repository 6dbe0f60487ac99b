"""Obtains the epoll reader's program from a short-lived process, so that the caller keeps no BTF and no assembler."""

import os
from typing import NamedTuple

from appswitch.linux import features
from appswitch.linux.process import child
lazy from appswitch.linux.bpf.epoll_reader import self_test

NEEDS_ROOT = "it needs a switch that runs as root"


class LoadedReader(NamedTuple):
    """The descriptor of the program, or -1 and a clause that says why there is none."""

    fd: int
    reason: str | None = None


def load() -> LoadedReader:
    """Load and test the program. The caller owns its descriptor."""
    if features.left_out(features.EPOLL_READER):
        return LoadedReader(-1, f"{features.ENVIRONMENT} names {features.EPOLL_READER}")
    if os.geteuid() != 0:
        return LoadedReader(-1, NEEDS_ROOT)
    try:
        report, fds = child.run("its test", _load_tested)
    except child.ChildFailed as failure:
        killed = "the process that tests it was killed: allow bpf(2) around the switch"
        return LoadedReader(-1, failure.description or killed)
    except OSError as error:
        return LoadedReader(-1, _untested(error))
    return LoadedReader(fds[0]) if fds else LoadedReader(-1, report.decode())


def _load_tested() -> child.ChildResult:
    """Return the program, or the reason why there is none."""
    os.umask(0o022)  # cached bytecode must be readable by every user

    try:
        return child.ChildResult(fds=[self_test.load_tested()])
    except self_test.ReaderUnavailable as error:
        return child.ChildResult(str(error).encode())
    except OSError as error:
        return child.ChildResult(_untested(error).encode())


def _untested(error: OSError) -> str:
    return f"it could not be tested ({error.strerror}): run `appswitch up --upgrade`"
