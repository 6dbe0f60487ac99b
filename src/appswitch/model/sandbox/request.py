"""The options of `appswitch run` that describe a sandbox, and the checks that need no file."""

from appswitch.model.sandbox import environment
from appswitch.util.text.command_line import Option, UsageError, Values

#: The values of --leftovers.
AUTO, STOP, KEEP = "auto", "stop", "keep"
#: The value of --home for an empty home, which disappears with the sandbox.
NO_HOME = "none"
#: This option accepts a sandbox without a process namespace. So does this variable, with the value 1.
SHARE_OPTION, SHARE_VARIABLE = "--share-processes", "APPSWITCH_SHARE_PROCESSES"

OPTIONS = (
    Option("--read", "PATH", "with --sandbox: also let it read this file or folder", many=True),
    Option("--write", "PATH", "with --sandbox: also let it change this file or folder", many=True),
    Option("--hide", "PATH", "with --sandbox: show this file or folder as empty", many=True),
    Option("--home", "DIR", "with --sandbox: use this home instead of the project's own; none gives a throwaway one"),
    Option(
        "--leftovers",
        "MODE",
        "with --sandbox: when CMD exits, stop its other processes or keep them; auto means stop",
        (AUTO, STOP, KEEP),
    ),
    Option(SHARE_OPTION, "", "with --sandbox: let it see your other processes, where it cannot have its own /proc"),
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


class AppliedProfile:
    """What `run` must know of its profile, beyond the values of the options."""

    def __init__(self, name: str, path: str) -> None:
        self.name = name
        self.path = path
        #: The profile and each of its @FILEs. The sandbox must not be able to change them.
        self.files = [path]
        #: The options that have values from the profile.
        self.options: list[str] = []
        #: The name that releases before 0.10.0 have given to its home for this project.
        self.old_home_name = ""

    def with_source(self, message: str) -> str:
        """Add the profile's path to an error message that is about one of its options."""
        is_concerned = message.partition(" ")[0].rstrip(":") in self.options
        return f"{message} (see the profile {self.path})" if is_concerned else message


class SandboxRequest:
    """What the user has asked for. The paths are as given."""

    def __init__(self, values: Values, profile: AppliedProfile | None = None) -> None:
        self.profile = profile
        self.home = values.one("--home")
        self.leftovers = values.one("--leftovers") or AUTO
        self.shares_processes = values.flag(SHARE_OPTION)
        self.read = values.all("--read")
        self.write = values.all("--write")
        self.hide = values.all("--hide")
        self.pass_env = values.all("--pass-env")
        self.env_prefix = values.one("--env-prefix")
        self.is_of_application = self.env_prefix == environment.APPLICATION_PREFIX
        self.workdir = values.one("--workdir")
        #: The program must not edit the files of its allow list.
        self.list_files = [value[1:] for value in values.all("--egress-allow") if value.startswith("@")]


def arguments(values: Values) -> list[str]:
    """Return the arguments of `run` that a `SandboxRequest` needs, each as OPTION=VALUE."""
    return [f"{option.name}={value}" for option in NEEDED_OPTIONS for value in values.all(option.name)]


def values_of(words: list[str]) -> Values:
    """Return the values that `arguments` has turned into these words."""
    values = Values({}, [])
    for word in words:
        name, _, value = word.partition("=")
        values.put(name, value)
    return values


def check(values: Values, uid: int) -> None:
    """Raise UsageError if the options do not fit together. `uid` is the user that the program would run as."""
    if not values.flag("--sandbox"):
        for option in OPTIONS:
            if values.flag(option.name):
                raise UsageError(f"{option.name} applies only to a sandbox: add --sandbox")
        return
    if uid == 0:
        raise UsageError("--sandbox cannot confine root, who could undo it: add --user with an ordinary user")
    if values.flag(SHARE_OPTION) and values.one("--leftovers") == STOP:
        raise UsageError(f"--leftovers stop needs the process namespace that {SHARE_OPTION} gives up: leave one out")
    for name in ("--env-prefix", "--workdir", "--home"):
        if values.one(name) == "":  # an empty prefix would pass every variable
            raise UsageError(f"{name} needs a value: is a variable unset?")
    for name in values.all("--pass-env"):
        try:
            environment.check_name(name)
        except ValueError as error:
            raise UsageError(f"--pass-env {error}") from None
