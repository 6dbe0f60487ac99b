"""Runs the tests in a child process under a switch, for a program that has called `pytest.main()`, as editors do.

Executing that program again would repeat its effects, and its input may be gone: VS Code's runner can delete the list
of tests once it has read it. So the caller's pytest loads no tests, and returns the exit code of the child:

    python -m appswitch.testing.pytest_plugin.child_run DESCRIPTOR_OF_THE_INVOCATION
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress

import pytest

from appswitch.launch.execution import EXIT_FAILURE
from appswitch.linux import libc
from appswitch.testing.pytest_plugin.opt_out import refusal

_PR_SET_PDEATHSIG = 1


def delegate(config: pytest.Config, args: list[str], launcher: Sequence[str]) -> None:
    """Make this pytest only wait for a child that `launcher` starts. `args` are those that it has yet to parse."""
    if not all(isinstance(plugin, str) for plugin in config.invocation_params.plugins or ()):
        raise pytest.UsageError(
            "--appswitch must run the tests in another process, which cannot get the plugin objects that were passed "
            "to pytest.main(): pass their modules' names, or add `-n 1` with pytest-xdist"
        )
    config.pluginmanager.register(ChildRun(launcher))
    args.clear()  # they may include options of a conftest.py
    options = config.known_args_namespace
    options.noconftest = True
    options.capture = "no"
    options.cov_source = []  # pytest-cov would measure this process too


class ChildRun:
    """The hook that replaces the test session with the child."""

    def __init__(self, launcher: Sequence[str]) -> None:
        self._launcher = launcher

    @pytest.hookimpl(tryfirst=True)
    def pytest_cmdline_main(self, config: pytest.Config) -> int:
        invocation = {
            "args": list(map(os.fspath, config.invocation_params.args)),
            "plugins": config.invocation_params.plugins,
            "path": list(map(os.fspath, sys.path)),
            "parent": os.getpid(),
        }
        with tempfile.TemporaryFile("w+") as file:  # thousands of test IDs would not fit into a command line
            json.dump(invocation, file)
            file.seek(0)
            sys.stdout.flush()
            argv = [*self._launcher, sys.executable, "-P", "-m", __name__, str(file.fileno())]
            child = subprocess.Popen(argv, pass_fds=[file.fileno()])
        while child.returncode is None:
            with suppress(KeyboardInterrupt):  # Ctrl-C reaches the child too, which then prints its summary
                child.wait()
        if child.returncode == EXIT_FAILURE:
            raise pytest.UsageError(refusal("--appswitch: the tests could not start, for the reason above"))
        return child.returncode if child.returncode >= 0 else 128 - child.returncode


def _main(descriptor: int) -> int:
    with open(descriptor) as file:
        invocation = json.load(file)
    libc.call("prctl", _PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)  # an editor cancels a run by killing the parent
    if os.getppid() != invocation["parent"]:
        return pytest.ExitCode.INTERRUPTED
    sys.path[:] = invocation["path"]
    sys.argv[1:] = invocation["args"]
    return pytest.main(invocation["args"], invocation["plugins"])


if __name__ == "__main__":
    sys.exit(_main(int(sys.argv[1])))
