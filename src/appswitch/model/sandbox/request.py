"""The options of `appswitch run` that describe a sandbox, and the checks that need no file."""

from __future__ import annotations

from appswitch.model.sandbox import environment
from appswitch.text.command_line import Option, UsageError, Values

OPTIONS = (
    Option("--read", "PATH", "with --sandbox: also let it read this file or folder", many=True),
    Option("--write", "PATH", "with --sandbox: also let it change this file or folder", many=True),
    Option("--hide", "PATH", "with --sandbox: show this file or folder as empty", many=True),
    Option("--pass-env", "NAME", "with --sandbox: also pass it this environment variable", many=True),
    Option(
        "--env-prefix", "PREFIX", "with --sandbox: pass each variable PREFIXNAME as NAME, which `run` itself ignores"
    ),
    Option("--workdir", "DIR", "with --sandbox: once inside, create this folder, change to it, and look for CMD"),
)


#: The options of which `SandboxRequest` needs the values, including those that describe the program.
NEEDED_OPTIONS = (*OPTIONS, Option("--egress-allow", "DEST", many=True))


class SandboxError(Exception):
    """The sandbox cannot be built as requested. The message gives the cause and the remedy in one sentence."""


class SandboxRequest:
    """What the user has asked for. The paths are as given."""

    def __init__(self, values: Values) -> None:
        self.read = values.all("--read")
        self.write = values.all("--write")
        self.hide = values.all("--hide")
        self.pass_env = values.all("--pass-env")
        self.env_prefix = values.one("--env-prefix")
        self.workdir = values.one("--workdir")
        #: The program must not edit the files of its allow list.
        self.list_files = [value[1:] for value in values.all("--egress-allow") if value.startswith("@")]


def arguments(values: Values) -> list[str]:
    """Return the arguments of `run` that a `SandboxRequest` needs, in a form that `NEEDED_OPTIONS` parses."""
    return [
        f"{option.name}={value}" if option.metavar else option.name
        for option in NEEDED_OPTIONS
        for value in values.all(option.name)
    ]


def check(values: Values, uid: int) -> None:
    """Raise UsageError if the options do not fit together. `uid` is the user that the program would run as."""
    if not values.flag("--sandbox"):
        for option in OPTIONS:
            if values.flag(option.name):
                raise UsageError(f"{option.name} applies only to a sandbox: add --sandbox")
        return
    if uid == 0:
        raise UsageError("--sandbox cannot confine root, who could undo it: add --user with an ordinary user")
    for name in ("--env-prefix", "--workdir"):
        if values.one(name) == "":  # an empty prefix would pass every variable
            raise UsageError(f"{name} needs a value: is a variable unset?")
    for name in values.all("--pass-env"):
        try:
            environment.check_name(name)
        except ValueError as error:
            raise UsageError(f"--pass-env {error}") from None
