"""The process that builds a sandbox's file system for the compiled launcher (native/launcher/sandbox.c).

The launcher starts the `appswitch` script as its child, with these arguments:

    --build-sandbox RUN_DIR PROGRAM CHANNEL_FD LAUNCHER_PIDFD LAYOUT_FD INOTIFY_FD [OPTION]... --

So the layout and the mounts have only one implementation, and the interpreter starts while the launcher creates the
namespaces. The launcher sends a byte when it is in those, and gets the program's environment when the root is ready.
"""

import os

from appswitch.features.sandbox.launch.enter import Sandbox
from appswitch.launch import accounts
from appswitch.launch.execution import EXIT_FAILURE
from appswitch.linux import libc
from appswitch.linux.process import own_environment
from appswitch.model.sandbox.request import SandboxError, SandboxRequest, values_of
from appswitch.util.text import diagnostics
lazy from appswitch.launch import host_files


def main(arguments: list[str]) -> int:
    """Build the sandbox, and return the exit code."""
    if len(arguments) < 7 or not all(map(str.isdecimal, arguments[2:6])):
        return _fail("--build-sandbox is for the launcher: use `appswitch run --sandbox`")
    run_dir, program = arguments[:2]
    channel, launcher, *fds = map(int, arguments[2:6])
    try:
        if not os.read(channel, 1):
            return 0  # the launcher leaves the start to Python
        values = values_of(arguments[6:-1])
        sandbox = Sandbox.plan(SandboxRequest(values), own_environment.read(), program, run_dir, fds)
        account_lines = accounts.missing_lines(*accounts.own_ids(), is_sandbox=True)
        libc.call_named(os.setns, launcher, os.CLONE_NEWUSER | os.CLONE_NEWNS)
        if account_lines:
            _add_accounts(f"{run_dir}/stats", account_lines)
        for warning in sandbox.mount():
            os.write(2, diagnostics.line(diagnostics.warning(warning)))
        with open(channel, "wb") as reply:
            reply.write(b"".join(b"%b=%b\0" % variable for variable in sandbox.environment.items()) + b"\0")
    except ConnectionError, ProcessLookupError:
        return EXIT_FAILURE  # the launcher has exited, and has said why
    except (SandboxError, OSError) as error:
        return _fail(str(error))
    return 0


def _add_accounts(private_dir: str, lines: dict[str, bytes]) -> None:

    host_files.add_accounts(private_dir, lines)


def _fail(message: str) -> int:
    os.write(2, diagnostics.line(message))
    return EXIT_FAILURE
