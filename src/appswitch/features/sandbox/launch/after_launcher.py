"""Finishes a start with `--sandbox`, for which the compiled launcher has made the namespaces and the filter.

The launcher executes the `appswitch` script with these arguments (native/launcher/sandbox.c):

    --enter-sandbox RUN_DIR CONTROL_FD LAYOUT_FD INOTIFY_FD PROGRAM [OPTION]... -- CMD [ARG]...

So the mounts have only this one implementation, and the start still avoids most of the imports of `appswitch run`.
"""

from __future__ import annotations

import os
import select

from appswitch.features.sandbox.launch.enter import Sandbox
from appswitch.launch import execution
from appswitch.linux.process import inherited, own_capabilities
from appswitch.model.sandbox.request import NEEDED_OPTIONS, SandboxError, SandboxRequest
from appswitch.text import command_line, diagnostics

#: Seconds to wait for the switch, as in the launcher.
_REPLY_TIMEOUT = 20
#: The reply to `attach` after its length (control/wire.py), which is slow to import.
_LENGTH_SIZE = 4
_GRANTED = b'{"ok":true}'
_MAX_REPLY_SIZE = 1 << 16


def main(arguments: list[str]) -> int:
    """Enter the sandbox and execute the program. Return an exit code if that fails."""
    if len(arguments) < 7 or not all(map(str.isdecimal, arguments[1:4])):
        return _fail("--enter-sandbox is for the launcher: use `appswitch run --sandbox`", execution.EXIT_FAILURE)
    run_dir, control_fd, layout_fd, inotify_fd, program, *rest = arguments
    try:
        _await_attachment(int(control_fd), run_dir)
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


def _await_attachment(control_fd: int, run_dir: str) -> None:
    """Read the reply to the launcher's last request, and close the socket. Raises SandboxError for a refusal."""
    poll = select.poll()
    poll.register(control_fd, select.POLLIN)
    if not poll.poll(_REPLY_TIMEOUT * 1000):
        raise SandboxError(
            f"the switch in {run_dir} does not answer: see {run_dir}/switch.log, or stop it with "
            "`appswitch down --force`"
        )
    try:
        reply = os.read(control_fd, _MAX_REPLY_SIZE)[_LENGTH_SIZE:]  # the switch sends it in one piece
    except ConnectionError:
        reply = b""
    os.close(control_fd)
    if reply == _GRANTED:
        return
    import json  # imported late, so that a successful start does not wait for it

    try:
        reason = json.loads(reply)["error"]
    except (ValueError, LookupError, TypeError):
        reason = f"the switch in {run_dir} did not answer: see {run_dir}/switch.log, then try again"
    raise SandboxError(reason)


def _fail(message: str, exit_code: int) -> int:
    os.write(2, diagnostics.line(message))
    return exit_code
