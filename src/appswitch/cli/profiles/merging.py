"""Adds the options of a profile to the command line of `appswitch run`."""

import os
from collections.abc import Sequence

from appswitch.cli import which_switch
from appswitch.cli.main import warn
from appswitch.cli.parsing.options import RUN_DIR, SWITCH, Option, Values
from appswitch.cli.profiles import files
from appswitch.control.errors import SwitchError
from appswitch.model.options import profile
from appswitch.model.sandbox.request import NO_HOME, AppliedProfile

#: `run` itself opens the files of these options, so a relative path must not lead into the project.
_OWN_FILES = ("--egress-proxy-password-file", "--trace", RUN_DIR.name)


def apply(name: str, values: Values, known: Sequence[Option]) -> AppliedProfile:
    """Add a profile's options to `values`, whose own take precedence. Raises SwitchError."""
    path = files.find(name)
    try:
        saved = profile.options_of(files.read(path), (*known, SWITCH))
    except ValueError as error:
        raise SwitchError(f"{path}: {error}") from None
    if not saved:
        warn(f"the profile {path} has no keys, so it restricts nothing: add options, such as sandbox = true")
    if values.flag(RUN_DIR.name):  # the command line has chosen the switch
        saved.pop(SWITCH.name, None)
    applied = AppliedProfile(name, path)
    repeatable = {option.name for option in known if option.many}
    for option, texts in saved.items():
        if option in repeatable or not values.flag(option):
            for text in texts:
                values.put(option, _with_full_path(option, text, applied))
            applied.options.append(option)
    if SWITCH.name in saved:
        which_switch.choose("run", values)
    if values.flag("--sandbox"):
        program_name, applied.old_home_name = profile.project_names(name, working_folder())
        if "--name" not in saved and not values.flag("--name"):
            values.put("--name", program_name)
        if "--home" in saved and not values.flag("--home"):  # home = false
            values.put("--home", NO_HOME)
    return applied


def working_folder() -> str:
    """Return the real path of the current folder. Raises SwitchError."""
    try:
        return os.getcwd()
    except OSError as error:
        raise SwitchError(f"the current folder cannot be used ({error.strerror}): change to another one") from None


def _with_full_path(option: str, text: str, applied: AppliedProfile) -> str:
    """Return a value whose file, if it names one, lies beside the profile. An @FILE is added to the profile's files."""
    folder = os.path.dirname(applied.path)
    if option in _OWN_FILES and text:
        return os.path.join(folder, os.path.expanduser(text))
    if option == "--egress-allow" and text.startswith("@") and text[1:]:
        applied.files.append(os.path.join(folder, os.path.expanduser(text[1:])))
        return f"@{applied.files[-1]}"
    return text
