"""Finishes a start with `--sandbox`, for which the compiled launcher has made the namespaces and the filter.

The launcher executes the `appswitch` script with these arguments (native/launcher/sandbox.c):

    --enter-sandbox RUN_DIR LAYOUT_FD INOTIFY_FD PROGRAM [OPTION]... -- CMD [ARG]...

So the mounts have only this one implementation, and the start still avoids most of the imports of `appswitch run`.
"""

from __future__ import annotations

import os

from appswitch.features.sandbox.launch.enter import Sandbox
from appswitch.launch import execution
from appswitch.linux.process import inherited, own_capabilities
from appswitch.model.sandbox.request import NEEDED_OPTIONS, SandboxError, SandboxRequest
from appswitch.text import command_line, diagnostics


def main(arguments: list[str]) -> int:
    """Enter the sandbox and execute the program. Return an exit code if that fails."""
    if len(arguments) < 6 or not (arguments[1] + arguments[2]).isdecimal():
        return _fail("--enter-sandbox is for the launcher: use `appswitch run --sandbox`", execution.EXIT_FAILURE)
    run_dir, layout_fd, inotify_fd, program, *rest = arguments
    try:
        values = command_line.parse(NEEDED_OPTIONS, rest)
        assert values is not None
        fds = [int(layout_fd), int(inotify_fd)]
        for fd in fds:
            os.set_inheritable(fd, False)
        own_capabilities.set_inheritable(0)  # the launcher has passed CAP_SYS_ADMIN on, which the program must not get
        sandbox = Sandbox(SandboxRequest(values), inherited.environment(), program, run_dir, fds)
        for warning in sandbox.enter():
            os.write(2, diagnostics.line(diagnostics.warning(warning)))
        execution.exec_program(sandbox.find_program(values.args[0]), values.args, sandbox.environment)
    except execution.NotFound as error:
        return _fail(str(error), execution.EXIT_NOT_FOUND)
    except execution.NotExecutable as error:
        return _fail(str(error), execution.EXIT_NOT_EXECUTABLE)
    except (SandboxError, command_line.UsageError, OSError) as error:
        return _fail(str(error), execution.EXIT_FAILURE)


def _fail(message: str, exit_code: int) -> int:
    os.write(2, diagnostics.line(message))
    return exit_code
