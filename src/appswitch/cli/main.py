"""The `appswitch` command: picks the command's module and runs it; every failure is one sentence."""

from __future__ import annotations

import errno
import io
import os
import signal
import sys
from collections.abc import Callable, Sequence

from appswitch.cli import options, which_switch
from appswitch.cli.options import VARIABLES, Command, UsageError
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.linux import arch, features
from appswitch.text import diagnostics

#: Command → what it is for. Each has its module here, with a `COMMAND`.
COMMANDS = {
    "run": "run a program with its own name, virtual IP and tags",
    "app": "run an application from app.toml or a Procfile",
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
    "resolve": "show what a connection to a name would do, and why",
    "drain": "stop sending new connections to a program or host",
    "undrain": "send it new connections again",
    "stop": "drain a program, then terminate it",
    "policy": "check, apply and roll back the access policy",
    "tag": "change the tags of a running program",
    "token": "create, list or revoke tokens for joining",
    "trust": "make a cluster secure, and manage its authority",
    "key": "list or rotate the cluster's keys",
    "join": "join the running switch to a cluster",
    "members": "list the cluster's hosts, or remove one",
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
#: What other tools call them.
_ELSEWHERE = {
    "start": "up",
    "exec": "run",
    "list": "ps",
    "ls": "ps",
    "info": "status",
    "nodes": "members",
    "dig": "resolve",
    "lookup": "resolve",
}
_DEBUG = f"{VARIABLES}DEBUG"
#: Those that are no setting's.
OTHER_VARIABLES = frozenset(
    {
        paths.ENVIRONMENT,
        features.ENVIRONMENT,
        _DEBUG,
        *(VARIABLES + name for name in ("CONFIG", "APP", "PART", "INSTANCE")),
    }
)


def _help(command: Command | None = None) -> int:
    from appswitch.cli import help  # here, because `run` should not wait for it

    return show(help.overview(COMMANDS) if command is None else help.help_text(command))


def main(loaded: Callable[[], None] = lambda: None) -> int:
    """The console script. `loaded` is called when the command's module has been imported."""
    # Ctrl-C ends us as it ends any program: nothing that we leave half done outlives us (130 in the shell).
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    _fill_standard_descriptors()
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale's encoding may not have all that is printed
        sys.stdout.reconfigure(errors="backslashreplace")
    argv = sys.argv[1:]
    if argv[:1] == ["help"] and len(argv) > 1:
        argv = [argv[1], "--help"]
    if not argv or argv[0] in ("--help", "-h", "help"):
        return _help()
    if argv[0] == "--version":
        argv[0] = "version"
    if argv[0] not in COMMANDS:
        return complain(f"unknown command {argv[0]!r}{_hint(argv)}: see `appswitch --help`", 2)
    if sys.platform != "linux" or not arch.SUPPORTED:
        where = f"Linux on {' or '.join(arch.KNOWN)}"
        return complain(f"AppSwitch needs {where}, and this is {sys.platform} on {arch.MACHINE}", _failure(argv[0]))
    command: Command = __import__(f"{__package__}.{argv[0]}", fromlist=["COMMAND"]).COMMAND  # spares `run` importlib
    loaded()
    try:
        values = options.read(command, argv[1:])
        if values is None:
            return _help(command)
        _tell_mistyped_variables(command)
        if remark := which_switch.choose(command.name, values):
            complain(remark, 0)
        return command.main(values)
    except UsageError as error:
        if command.name == "up" and str(error) == "unknown option -d":
            return complain(f"{error}: to start an application, use `appswitch app up -d`", command.wrong)
        return complain(f"{error}; see `appswitch {command.name} --help`", command.wrong)
    except SwitchError as error:
        return complain(str(error), _failure(command.name))
    except Exception as error:
        if os.environ.get(_DEBUG):
            raise
        what = f"{type(error).__name__}: {error}"
        return complain(
            f"`appswitch {command.name}` failed unexpectedly ({what}): please report it, with what {_DEBUG}=1 shows",
            _failure(command.name),
        )


def _failure(command: str) -> int:
    """The exit code when AppSwitch itself cannot do what was asked."""
    return 125 if command == "run" else 1


def _tell_mistyped_variables(command: Command) -> None:
    """Not by `run`, whose standard error is its program's; the `up` that it starts does."""
    there = {name for name in os.environ if name.startswith(VARIABLES)} - OTHER_VARIABLES
    if there and command.name != "run":
        from appswitch.switch.settings.spec import SETTINGS  # imported late, because few users set any

        known = OTHER_VARIABLES | {setting.variable for setting in SETTINGS.values()}
        for name in sorted(there - known):
            rest = name.removeprefix(VARIABLES)
            # Kubernetes sets these for a service that is named appswitch.
            if rest != "SERVICE_HOST" and not f"{rest}_".startswith(("PORT_", "SERVICE_PORT_")):
                hint = options.suggestion(name, known, VARIABLES)
                warn(f"unknown variable {name}{hint}: see `appswitch config --help`")


def _fill_standard_descriptors() -> None:
    """What the caller has closed must not become a socket or file of ours, for we write to 1 and 2; gone at exec."""
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)  # the lowest number that is free


def _hint(argv: Sequence[str]) -> str:
    command = next((word for word in argv if word in COMMANDS), None)
    if argv[0].startswith("-") and command:
        return f" (options come after the command, as in `appswitch {command} {argv[0]} …`)"
    if argv[0] in _ELSEWHERE:
        return f" (did you mean {_ELSEWHERE[argv[0]]}?)"
    return options.suggestion(argv[0], COMMANDS)


def leave_out_features() -> None:
    """Do without the kernel's features that the environment names, for tests. SwitchError when there are no such."""
    try:
        features.leave_out(os.environ.get(features.ENVIRONMENT, ""))
    except ValueError as error:
        raise SwitchError(f"{error}: correct or unset it") from None


def tell(text: str) -> int:
    """Say what was done; it is done, whether or not anybody can read that."""
    try:
        print(text, flush=True)
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    return 0


def show(text: str) -> int:
    """Print to standard output, whose reader may have gone."""
    try:
        if sys.stdout is None:  # closed by the caller
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        print(text, flush=True)
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # or Python complains when it ends
        gone = isinstance(error, BrokenPipeError)
        return 1 if gone else complain(f"cannot write to standard output: {error.strerror}", 1)
    return 0


def complain(sentence: str, code: int) -> int:
    """Say what is wrong on standard error; returns `code`."""
    try:
        os.write(2, diagnostics.line(sentence))
    except OSError:
        pass
    return code


def warn(sentence: str) -> None:
    """Say on standard error what is not as it should be, though what was asked is done."""
    complain(diagnostics.warning(sentence), 0)


if __name__ == "__main__":
    sys.exit(main())
