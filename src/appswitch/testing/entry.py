"""Replaces this process with a command that runs in a new private network. It is how xdist's workers start.

python -m appswitch.testing.entry [OPTION OF `appswitch run`]... -- CMD [ARG]...
"""

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import NoReturn

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RUN_DIR_VARIABLE
from appswitch.launch.execution import EXIT_FAILURE, restore_signals
from appswitch.testing.manager_client import DIRECTORY_VARIABLE, start_manager
from appswitch.testing.options import appswitch_command

#: Programs that get no allow list, such as the parts of an application, reach nothing outside either.
_UP_OPTIONS = ("--egress", "deny", "--dns-forward", "allowed")


def execute_inside(run_flags: Sequence[str], command: Sequence[str], *, try_first: bool = False) -> NoReturn:
    """Execute the command with these flags of `run`. The network ends with it. Raises SwitchError.

    With `try_first`, a refusal by `run` is raised too. Otherwise `run` prints it, after it has replaced the caller.
    """
    manager = start_manager(_UP_OPTIONS)
    environment = {**os.environ, DIRECTORY_VARIABLE: manager.directory, RUN_DIR_VARIABLE: manager.run_dir.path}
    if try_first:
        _try_run(run_flags, environment)
    argv = [*appswitch_command(), "run", *run_flags, "--", *command]
    sys.stdout.flush()
    restore_signals()
    os.execve(argv[0], argv, environment)


def _try_run(run_flags: Sequence[str], environment: Mapping[str, str]) -> None:
    unnamed = [flag for flag in run_flags if not flag.startswith("--name=")]
    argv = [*appswitch_command(), "run", *unnamed, "--", "/bin/sh", "-c", ":"]
    result = subprocess.run(argv, env=environment, stdin=subprocess.DEVNULL, capture_output=True)
    if result.returncode == EXIT_FAILURE:
        raise SwitchError(result.stderr.decode(errors="replace").strip().removeprefix("appswitch: "))


if __name__ == "__main__":
    separator = sys.argv.index("--")
    try:
        execute_inside(sys.argv[1:separator], sys.argv[separator + 1 :])
    except SwitchError as error:
        print(f"appswitch: {error}", file=sys.stderr)
        sys.exit(EXIT_FAILURE)
