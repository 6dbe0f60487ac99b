"""Starts a user's command as a child, where this process cannot become it because it has work to do afterwards."""

import signal
import subprocess
from collections.abc import Mapping, Sequence

from appswitch.launch import execution


def start_child(argv: Sequence[str], env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Start the command with the descriptors and signal dispositions that this process has inherited. Raises OSError.

    This process stops ignoring SIGCHLD, because it would otherwise get no exit code.
    """
    ignored_children = signal.signal(signal.SIGCHLD, signal.SIG_DFL) == signal.SIG_IGN

    def restore_signals() -> None:
        execution.restore_signals()
        if ignored_children:
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)

    return subprocess.Popen(argv, env=env, close_fds=False, preexec_fn=restore_signals)
