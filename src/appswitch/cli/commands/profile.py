"""`appswitch profile`: copies an example profile, and lists the user's profiles."""

import os
from pathlib import Path

from appswitch.cli.main import print_status
from appswitch.cli.output.formatting import printable, report
from appswitch.cli.parsing.options import OUTPUT, UsageError, Values, either, suggestion
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.cli.profiles import files, merging
from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch.project_homes import ProjectHomes
from appswitch.model.options import profile


def _add(values: Values, args: list[str]) -> int:
    example = args[0].lower()
    if example not in (examples := files.names_in(files.EXAMPLES)):
        raise UsageError(
            f"there is no example {example[:80]!r}{suggestion(example, examples)}: use {either(examples)}, "
            "or write a profile as `appswitch profile --help` shows"
        )
    name = args[1] if len(args) > 1 else example
    path = Path(files.path_in(files.user_folders().profiles, name))
    if os.path.lexists(path):
        raise SwitchError(f"{path} already exists: edit it, or give the copy another name after `{example}`")
    try:
        _write_new(path, Path(files.path_in(files.EXAMPLES, example)).read_bytes())
    except OSError as error:
        raise SwitchError(f"cannot write {path} ({error.strerror}): check its folder, and the free space") from None
    return print_status(printable(f"Created {path}. In a project, run `appswitch run --profile {name} -- {example}`."))


def _write_new(path: Path, text: bytes) -> None:
    """Write a file that does not exist yet, completely or not at all. Raises OSError."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch(exist_ok=False)
    try:
        path.write_bytes(text)
    except OSError:
        path.unlink()  # an empty profile would confine nothing
        raise


def _list(values: Values, _: list[str]) -> int:
    folders = files.user_folders()
    homes, project = ProjectHomes(folders.homes), merging.working_folder()
    rows = []
    for name in filter(profile.NAME.fullmatch, files.names_in(folders.profiles)):
        try:
            home = homes.path_of(homes.find(project, name, profile.project_names(name, project)[1]))
        except OSError as error:
            raise SwitchError(f"{project} cannot be used ({error.strerror}): change to another folder") from None
        rows.append((name, files.path_in(folders.profiles, name), home if os.path.isdir(home) else None))
    document = [{"name": name, "file": file, "home": home} for name, file, home in rows]
    return report(values, document, ("NAME", "FILE", "HOME"), rows)


_ADD = Subcommand(
    "add",
    "EXAMPLE [PROFILE]",
    "copy the example for a coding agent",
    _add,
    "Copy the example codex, gemini or opencode to your profiles, under its own name or as PROFILE.",
    examples=("codex", "opencode work"),
)
_LIST = Subcommand(
    "list",
    "",
    "list your profiles, and their homes for this folder",
    _list,
    "List your profiles, each with the home that AppSwitch has created for it in the current project, if any.",
    (OUTPUT,),
    details="""
JSON: [{name, file, home (or null)}].""",
)
COMMAND = ParentCommand(
    "profile",
    "Add or list profiles, which are saved options for `appswitch run --profile`.",
    (_ADD, _LIST),
    details="""
A profile is the file $XDG_CONFIG_HOME/appswitch/profiles/NAME.toml (~/.config/…). Its keys are the long options of
`run`:

    sandbox = true
    pass-env = ["API_KEY"]
    egress-allow = ["api.example.com:443"]""",
    default="list",
)
