"""What the kernel tells of another process's signals."""

import os
import signal
import subprocess
import sys

from appswitch.linux.process.procfs import dispositions

_CODE = """
import signal
signal.signal(signal.SIGUSR1, signal.SIG_IGN)
signal.signal(signal.SIGUSR2, print)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH])
print(flush=True)
input()
"""


def test_ignored_and_handled_signals_are_told_apart() -> None:
    with subprocess.Popen([sys.executable, "-c", _CODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        child.stdout.readline()
        found = dispositions(child.pid)
        child.stdin.write(b"\n")
    assert found.ignored >> signal.SIGUSR1 - 1 & 1
    assert found.handled >> signal.SIGUSR2 - 1 & 1
    default = [number for number in range(1, 31) if found.are_default(number)]
    assert {signal.SIGPIPE, signal.SIGWINCH, signal.SIGCHLD} <= set(default)
    assert not {signal.SIGUSR1, signal.SIGUSR2} & set(default)


def test_a_process_that_has_gone() -> None:
    pid = os.posix_spawn("/bin/true", ["true"], {})
    os.waitpid(pid, 0)
    try:
        dispositions(pid)
    except OSError:
        return
    raise AssertionError("it has gone")
