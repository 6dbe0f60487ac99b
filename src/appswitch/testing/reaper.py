"""The parent of a network's manager. When the manager ends, it kills all remaining processes and removes the files.

It is a subreaper (prctl(2)), so daemons such as the switch stay its descendants. It is not a child of the network's
owner, so a test that waits for all of its children does not wait for it.

    python -m appswitch.testing.reaper OWNER_PID OWNER_PIDFD OWNER_STDERR [OPTION OF `appswitch up`]...
"""

import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from appswitch.control.errors import SwitchError
from appswitch.linux import libc
from appswitch.linux.process import forked, procfs, signalling, subreaper
from appswitch.testing.manager import NetworkManager
from appswitch.testing.manager_client import DIRECTORY_PREFIX

#: A longer temporary folder would leave no room for the paths of sockets (unix(7)).
_MAX_TEMPORARY_PATH = 40


def main(owner_pid: int, owner_pidfd: int, owner_stderr: int, up_options: Sequence[str]) -> int:
    if os.fork():
        return 0
    subreaper.adopt_orphans()
    os.chdir("/")
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)  # programs would inherit what a background job ignores
    parent = tempfile.gettempdir()
    directory = tempfile.mkdtemp(prefix=DIRECTORY_PREFIX, dir=parent if len(parent) <= _MAX_TEMPORARY_PATH else "/tmp")
    try:
        if (manager := os.fork()) == 0:
            manage = partial(_manage, directory, owner_pid, owner_pidfd, owner_stderr, up_options)
            forked.run_and_exit("the manager of a private network", manage)
        signal.signal(signal.SIGTERM, lambda *_: os.kill(manager, signal.SIGTERM))
        _release_pipes(owner_stderr)
        while os.waitpid(-1, 0)[0] != manager:
            pass
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        _kill_descendants()
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return 0


def _manage(directory: str, owner_pid: int, owner_pidfd: int, owner_stderr: int, up_options: Sequence[str]) -> None:
    """Be the manager. The owner reads the directory from standard output, or else the error."""
    try:
        manager = NetworkManager(directory, owner_pid)
        manager.start_switch(up_options)
    except (SwitchError, OSError) as error:
        print(error, file=sys.stderr, flush=True)
        return
    with suppress(BrokenPipeError):
        print(json.dumps(directory), flush=True)
    _release_pipes(owner_stderr)
    with suppress(SwitchError):  # a test has stopped the switch, and the reaper kills the programs
        manager.serve(owner_pidfd)


def _release_pipes(owner_stderr: int) -> None:
    """Close the pipes whose end the owner waits for. Later errors go to the owner's standard error."""
    with libc.closing_fd(os.open(os.devnull, os.O_WRONLY)) as null:
        os.dup2(null, 1)
    os.dup2(owner_stderr, 2)


def _kill_descendants() -> None:
    """Kill the children until none is left that may be killed. Their own children become this process's."""
    with suppress(ChildProcessError):
        while True:
            permitted = [_kill(pid) for pid in procfs.processes() if procfs.parent(pid) == os.getpid()]
            if permitted and not any(permitted):
                return
            os.waitpid(-1, 0)


def _kill(pid: int) -> bool:
    """Send SIGKILL, and return False if that is denied."""
    try:
        with suppress(OSError):
            signalling.send(partial(os.kill, pid), pid, signal.SIGKILL)
    except signalling.SignalDenied:
        return False
    return True


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]))
