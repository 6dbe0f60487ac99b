"""Interprets the arguments of `appswitch app up`, which name parts, or after `--` may be a start command.

A command is remembered only once it has started, so that a mistake does not replace one that works.
"""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from appswitch.app.copy import planning
from appswitch.app.copy.locate import Locator
from appswitch.app.file import git_layout, loader, releases, start_command
from appswitch.app.file.reading import display_path
from appswitch.app.plan import Plan
from appswitch.app.sandbox.confiner import opener_for
from appswitch.control.errors import SwitchError
from appswitch.util.text.diagnostics import print_stderr
from appswitch.util.text.similar import similar_names


class UpTarget(NamedTuple):
    """What `up` is to start. Without a `file`, that is the folder's application."""

    parts: list[str]
    file: Path | None = None
    command: Sequence[str] = ()  # the start command, if it was given now
    unknown_part: str = ""  # says why its words are not parts of the folder's file, if that has one


def interpret(locator: Locator, args: list[str], *, follow_dashes: bool) -> UpTarget:
    """Decide whether the arguments are parts, and of which application. Raises SwitchError.

    They can be a command only if all of them `follow_dashes`.
    """
    if not args:
        return UpTarget([])
    folder = locator.command_folder()
    file = locator.written_file()
    if folder is None:  # --file names a file
        return UpTarget(args)
    is_command = follow_dashes and not locator.choices.only
    current = locator.find_file(is_up=True)
    has_command = current is not None and start_command.is_command(current)
    if not is_command and not has_command:
        return UpTarget(args)
    problem = _unknown_part(locator, file, args) if file else ""
    if file and not problem:
        return UpTarget(args, file if has_command else None)
    if not is_command or (has_command and args == [start_command.PART]):
        return UpTarget(args)
    if file and file.parent == folder and not loader.is_procfile(file) and current != start_command.file_in(folder):
        raise SwitchError(
            f"a folder with {file.name} takes no command after --: make that a part of the file, or run it with "
            f"`appswitch app run` (if you meant a part: {problem})"
        )
    return UpTarget([], start_command.file_in(folder), args, problem)


def _unknown_part(locator: Locator, file: Path, words: Sequence[str]) -> str:
    """Say why the words do not all name parts of a file, or return "". Raises SwitchError if they are meant to."""
    opener = opener_for(locator.copies, file)
    try:
        options = loader.LoadOptions(env_files=[], opener=opener)
        plan = loader.load(file, locator.choices.name, planning.environment(), options)
    except SwitchError as error:
        return str(error)
    try:
        plan.select(words)
    except SwitchError as error:
        resemble_parts = all(word in plan.parts or similar_names(word[:80], plan.parts) for word in words)
        if words[0] in plan.parts and resemble_parts:  # even if a program has the first part's name
            raise
        return str(error)
    return ""


def check_program(target: UpTarget, plan: Plan) -> None:
    """Raise SwitchError if the program of a newly given command does not exist, before anything is stopped for it."""
    if not target.command:
        return
    part = plan.parts[start_command.PART]
    if (program := start_command.program_of(part.command)) is None:
        return
    search_path = part.env.get("PATH", planning.environment().get("PATH", os.defpath))
    folders = [part.folder] if "/" in program else [os.path.join(part.folder, each) for each in search_path.split(":")]
    if any(shutil.which(os.path.join(folder, program)) for folder in folders):
        return
    if "/" in program:
        problem = f"{program[:80]!r} is not an executable file in {part.folder}: correct the path, or use `chmod +x`"
    else:
        problem = f"no program {program[:80]!r} is on PATH: correct the command, or install that"
    if target.unknown_part:
        problem = f"{problem} (if you meant a part: {target.unknown_part})"
    raise SwitchError(problem)


def forget(locator: Locator) -> bool:
    """Carry out --forget-command, and return whether a file remains for `up` to start. Raises SwitchError."""
    commands, file, folders = locator.commands, locator.written_file(), locator.search_folders()
    nearest = next((each for each in folders if commands.has(each) or (file and file.parent == each)), None)
    if nearest is not None and commands.has(nearest):
        commands.write(nearest, ())
        print_stderr(f"forgot the command of {nearest}")
    else:
        print_stderr("no command is remembered for this folder")
    if file is None:
        print_stderr("nothing was started or stopped, because there is no app.toml or Procfile")
    return file is not None


def announce(locator: Locator, target: UpTarget, plan: Plan) -> None:
    """Say which command runs in place of which file, or that a file runs although a command is remembered."""
    folder = releases.real(Path(plan.file).parent)
    commands = locator.commands
    if not plan.command:
        if commands.has(folder) and locator.choices.path is None:
            print_stderr(f"using {display_path(Path(plan.file))}, not the remembered command (see --forget-command)")
        return
    text = f"{plan.name} runs `{start_command.show(plan.command)}`"
    if (place := display_path(folder)) != ".":
        text += f" in {place}"
    if file := loader.find_file(folder):
        text += f" instead of {display_path(file)}"
    scope = "this folder" if plan.sandbox or git_layout.repository(folder) == folder else "all worktrees"
    if target.command:
        text += f" (once it has started, it is remembered for {scope} until `--forget-command`)"
    elif commands.has(folder):
        text += f" (remembered for {scope} until `--forget-command`)"
    else:
        text += " (not remembered, so give it again after `app down`)"
    print_stderr(text)
    if not target.command and commands.is_translated(folder):
        print_stderr(f"the command's paths into another checkout now lead into {git_layout.root_of(folder)}")
