"""Reads the files of a `Copy` into its plan, with its sandbox and its host ports."""

import os
import re
from collections.abc import Iterable

from appswitch.app.copy import host_ports
from appswitch.app.copy.locate import Copy
from appswitch.app.file import env_files, loader
from appswitch.app.plan import OPTIONAL_PORTS_VARIABLE, Plan
from appswitch.app.store import temporary_folder
from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.features.docker import shell_variables
from appswitch.launch import confine
from appswitch.util.text.diagnostics import print_stderr, warn

#: Matches the paths that mean something only to one command, such as those of a shell's `<(…)`.
_INHERITED_FILE = re.compile(r"/dev/stdin$|/dev/fd/|/proc/")


def load(copy: Copy) -> Plan:
    """Return a copy's plan, and print its warnings. Raises SwitchError."""
    for path in (copy.env_files or ()) if copy.choices.env_files is None else ():
        if _INHERITED_FILE.match(str(path)) or not (os.path.exists(path) or env_files.is_optional(path)):
            raise SwitchError(f"{copy.name} was started with --env-file {path}, which is gone: give --env-file again")
    options = loader.LoadOptions(copy.env_files, warn, print_stderr, command=copy.command)
    plan = host_ports.added(copy, copy.confiner.load(copy.name, environment(), options))
    return plan.with_optional_ports() if OPTIONAL_PORTS_VARIABLE in os.environ else plan


def load_outline(copy: Copy) -> Plan:
    """Load a copy's plan only to learn its parts: without env files, and without warnings. Raises SwitchError."""
    return copy.confiner.load(copy.name, environment(), loader.LoadOptions(env_files=[], command=copy.command))


def environment() -> dict[str, str]:
    """Return the environment that this command inherited, as strings, without what `app env` has set for Docker."""
    inherited = confine.inherited_environment()
    return shell_variables.restored({os.fsdecode(name): os.fsdecode(value) for name, value in inherited.items()})


def environment_in(plan: Plan, state: StateDir) -> dict[str, str]:
    """Return `environment` for the programs of a copy, which may have its own TMPDIR. Raises SwitchError."""
    return temporary_folder.environment(plan, state.path, environment())


def create_folders(plan: Plan, keys: Iterable[str]) -> None:
    """Create the parts' missing folders, which are those that are named after the copy. Raises SwitchError."""
    if plan.sandbox:  # `run` creates them inside, where a link leads nowhere else
        return
    for part in (plan.parts[key] for key in keys):
        try:
            os.makedirs(part.folder, exist_ok=True)
        except OSError as error:
            raise SwitchError(f"cannot create {part.folder} ({error.strerror}): change the dir of {part.key}") from None
