"""The entry point of `appswitch`, which runs a command and reports any failure, and the commands' `print_result`."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import errno
import io
import os
import sys
from collections.abc import Callable

from appswitch.cli import commands, which_switch
from appswitch.cli.parsing import options
from appswitch.cli.parsing.options import VARIABLE_PREFIX, Command, UsageError
from appswitch.control import paths, sandbox_socket
from appswitch.control.errors import SwitchError
from appswitch.linux import arch, features
from appswitch.model.sandbox.environment import MARKER
from appswitch.model.sandbox.request import SHARE_VARIABLE
from appswitch.util.installation import interpreter
from appswitch.util.text.diagnostics import print_status as print_status
from appswitch.util.text.diagnostics import print_stderr as print_stderr
from appswitch.util.text.diagnostics import warn as warn
lazy from appswitch.cli.parsing import catalog, help, hints
lazy from appswitch.switch.settings.spec import SETTINGS

#: The summary of each command. The module of the same name in `commands/` defines its `COMMAND`.
COMMANDS = {
    "run": "run a program with its own name, virtual IP and tags",
    "app": "run an application from app.toml or a Procfile",
    "profile": "add or list saved options of run, as for a coding agent",
    "home": "list or prune the lasting homes of sandboxes",
    "up": "start the switch (run does that automatically)",
    "down": "stop the switch",
    "status": "show the switch's state, problems and counters",
    "ps": "list programs, or their connections",
    "services": "list listeners and their health",
    "denials": "list the connections that policy denied, and why",
    "flows": "list recent connections, allowed or not",
    "events": "list what was added, removed or changed, on all hosts",
    "logs": "show the switch's log",
    "top": "show services' rates, refusals and latency, live",
    "ui": "open a live map of who talks to whom in your browser",
    "inspect": "show the details of one service or program",
    "debug": "let a debugger or profiler attach to a running program",
    "resolve": "show what a connection to a name would do, and why",
    "wait": "wait until a service is up",
    "forward": "reach a service from outside, or name an outside server",
    "drain": "stop sending new connections to a program or host",
    "undrain": "send it new connections again",
    "stop": "drain a program, then terminate it",
    "policy": "check, apply and roll back the access policy",
    "allow": "show or change the allow list of a running program",
    "tag": "change the tags of a running program",
    "fault": "inject network faults, to test how programs cope",
    "token": "create, list or revoke tokens for joining",
    "trust": "make a cluster secure, and manage its authority",
    "audit": "show a secure cluster's joins, removals and other changes",
    "key": "list or rotate the cluster's keys",
    "join": "join the running switch to a cluster",
    "members": "list the cluster's hosts, or remove one",
    "reservations": "list or release reserved names",
    "leave": "leave the cluster",
    "container": "add the runtime to Docker, Podman or containerd",
    "kubernetes": "run the node agent, or the DaemonSet's installer",
    "config": "show the settings, and where each comes from",
    "doctor": "diagnose problems, and say how to fix them",
    "apparmor": "allow AppSwitch to use user namespaces on Ubuntu",
    "daemon": "run the switch as a systemd service",
    "completion": "print a completion script for bash, zsh or fish",
    "version": "print the version",
}
#: The commands that work inside a sandbox. The switch decides what it tells them (features/sandbox/supervisor/).
_IN_SANDBOX = ("allow", "app", "denials", "completion", "version")
_DEBUG_VARIABLE = f"{VARIABLE_PREFIX}DEBUG"
#: The APPSWITCH_ variables that do not belong to a setting.
_OTHER_VARIABLES = {paths.RUN_DIR_VARIABLE, features.ENVIRONMENT, MARKER, _DEBUG_VARIABLE, interpreter.DEBUG_VARIABLE}
_OTHER_VARIABLES |= {SHARE_VARIABLE, VARIABLE_PREFIX + "DOCKER_REPLACED"}
_OTHER_VARIABLES |= {VARIABLE_PREFIX + name for name in ("BROWSE_TRUST", "BROWSE_FOR_PROGRAM")}
_OTHER_VARIABLES |= {VARIABLE_PREFIX + name for name in ("CONFIG", "APP", "PART", "INSTANCE", "HOST", "NEEDS", "URL")}


def _help(command: Command | None, *, is_short: bool) -> int:
    """Print the help of a command, or with None that of `appswitch`."""

    if is_short:
        return print_result(help.short_overview(COMMANDS) if command is None else help.short_help_text(command))
    return print_result(help.overview(COMMANDS) if command is None else help.help_text(command))


def _help_flags(argv: list[str]) -> set[str]:
    """Return which of `-h` and `--help` occur before any `--`."""
    own_arguments = argv[: argv.index("--")] if "--" in argv else argv
    return {options.HELP.short, options.HELP.name}.intersection(own_arguments)


def _help_topic(name: str, argv: list[str], wants_help: bool) -> Command | None:
    """Return the command or subcommand whose help is requested, if any, without importing the command's module."""
    if not (wants_help or _help_flags(argv)):
        return None

    try:
        command = catalog.describe(name)
        return command.help_topic(argv) if wants_help or options.read(command, argv) is None else None
    except UsageError, OSError:  # the command itself reports a mistake, and can show its help too
        return None


def main(on_loaded: Callable[[], None] = lambda: None) -> int:
    """Run the command in sys.argv, and return its exit code. `on_loaded` is called once its module is imported."""
    # Let Ctrl-C kill this process (130 in the shell). That is safe, because no half-done work outlives it.
    if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
    _fill_standard_descriptors()
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale's encoding may lack some printed characters
        sys.stdout.reconfigure(errors="backslashreplace")
    argv = sys.argv[1:]
    if wants_help := argv[:1] == ["help"] and len(argv) > 1:
        del argv[0]
    is_short = _help_flags(argv) == {options.HELP.short}
    if not argv or argv[0] in ("--help", "-h", "help"):
        return _help(None, is_short=is_short)
    if argv[0] == "--version":
        argv[0] = "version"
    if argv[0] not in COMMANDS:
        return print_stderr(hints.unknown_command_message(argv, COMMANDS), 2)
    failure_code = 125 if argv[0] == "run" else 1  # as with env(1), lower codes of `run` are the program's own
    if sys.platform != "linux" or not arch.SUPPORTED:
        supported = f"Linux on {' or '.join(arch.KNOWN)}"
        return print_stderr(f"AppSwitch needs {supported}, and this is {sys.platform} on {arch.MACHINE}", failure_code)
    if (topic := _help_topic(argv[0], argv[1:], wants_help)) is not None:
        on_loaded()
        return _help(topic, is_short=is_short)
    command = commands.load(argv[0])
    on_loaded()
    try:
        if wants_help or (values := options.read(command, argv[1:])) is None:
            return _help(command.help_topic(argv[1:]), is_short=is_short)
        _check_sandbox(command)
        _warn_of_unknown_variables(command)
        if notice := which_switch.choose(command.name, values):
            print_stderr(notice)
        return command.main(values)
    except UsageError as error:
        return print_stderr(hints.usage_message(command, argv[1:], error), command.usage_exit_code)
    except SwitchError as error:
        return print_stderr(str(error), failure_code)
    except Exception as error:
        if os.environ.get(_DEBUG_VARIABLE):
            raise
        problem = f"`appswitch {command.name}` failed unexpectedly ({type(error).__name__}: {error})"
        return print_stderr(f"{problem}: please report it, with what {_DEBUG_VARIABLE}=1 shows", failure_code)


def _check_sandbox(command: Command) -> None:
    """Raise SwitchError if this is inside a sandbox, where the command cannot work."""
    if command.name not in _IN_SANDBOX and sandbox_socket.is_inside(os.environ):
        raise SwitchError(
            f"`appswitch {command.name}` does not work inside a sandbox: run it outside. Here, `appswitch denials` "
            "shows what this program was denied"
        )


def _warn_of_unknown_variables(command: Command) -> None:
    """Warn of unknown APPSWITCH_ variables.

    `run` leaves this to `up`, because its stderr belongs to the program. Completion and `version` read no settings.
    """
    names = {name for name in os.environ if name.startswith(VARIABLE_PREFIX)} - _OTHER_VARIABLES
    if names and command.name not in ("run", "completion", "version"):
        known = _OTHER_VARIABLES | {setting.variable for setting in SETTINGS.values()}
        for name in sorted(names - known):
            suffix = name.removeprefix(VARIABLE_PREFIX)
            # Kubernetes sets these variables for a Service named appswitch.
            if suffix != "SERVICE_HOST" and not f"{suffix}_".startswith(("PORT_", "SERVICE_PORT_")):
                hint = options.suggestion(name, known, VARIABLE_PREFIX)
                warn(f"unknown variable {name}{hint}: see `appswitch config --help`")


def _fill_standard_descriptors() -> None:
    """Fill closed descriptors 0 to 2 with /dev/null until exec, so that no output goes to a socket opened later."""
    for fd in range(3):
        try:
            os.fstat(fd)
        except OSError:
            os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)  # takes the lowest free number


def disable_features() -> None:
    """Disable the kernel features that the environment lists, for tests. Raises SwitchError if one is unknown."""
    try:
        features.leave_out(os.environ.get(features.ENVIRONMENT, ""))
    except ValueError as error:
        raise SwitchError(f"{error}: correct or unset it") from None


def print_result(text: str) -> int:
    """Print a command's result to standard output. Return the exit code, which is 1 if printing fails."""
    try:
        if sys.stdout is None:  # closed by the caller
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        print(text, flush=True)
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # otherwise Python's flush at exit reports the error again
        reader_closed = isinstance(error, BrokenPipeError)
        return 1 if reader_closed else print_stderr(f"cannot write to standard output: {error.strerror}", 1)
    return 0


if __name__ == "__main__":
    sys.exit(main())
