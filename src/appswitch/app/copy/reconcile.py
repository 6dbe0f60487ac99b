"""Decides what `app up` does with the copies that run or were left behind. This module does no I/O.

A *copy* is one running application. The command ends with exactly one copy of its file and name: it keeps a copy that
fits, and replaces those that stand for the same application but no longer fit. All others are left alone.

`up` first checks the file and the names, then stops whatever no longer fits, and only then starts anything.
`app restart` and `app run` replace a copy too, except after a change of `name`. A copy that was named with `--as` is
replaced only by a command that gives the same name.
"""

import os
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from appswitch.app.store.records import Origin
from appswitch.linux.folder_id import FolderId


class Wanted(NamedTuple):
    """The copy that a command asks for. `origin.run_dir` is the switch that a new copy would get."""

    name: str
    file: str
    origin: Origin
    may_leave_sandbox: bool = False  # --no-sandbox was given


class Existing(NamedTuple):
    """A copy that runs, or whose runner was killed and may have left parts behind."""

    name: str
    file: str
    origin: Origin
    has_runner: bool = True
    is_folder_gone: bool = False  # its path leads to no folder, or to another one
    is_file_gone: bool = False  # the target's folder has no file of that name
    is_cut_off: bool = False  # its switch is gone or unreachable, and the next one cannot adopt its parts
    is_pinned_release: bool = False  # it runs under the real path of a release, and the target is the `current` link
    is_alternative: bool = False  # it has a start command and the target a Procfile, or the reverse
    has_record_here: bool = False  # its record is that of a copy in the target's folder


class Misfit(Enum):
    """Why a copy is replaced. The values complete a message."""

    PINNED_RELEASE = "it was started from one release, and follows the `current` link from now on"
    MOVED = "its folder was moved"
    FOLDER_GONE = "the folder in which it was started is gone"
    OTHER_FILE = "the folder has another application file or command now"
    RENAMED = "the application was renamed"
    CUT_OFF = "it has lost its switch"
    KILLED = "its runner was killed"
    DUPLICATE = "it runs twice"


class Decision(NamedTuple):
    """What to do, by positions in the list of existing copies. With a `refusal`, nothing may be done."""

    keep: int | None
    replace: dict[int, Misfit]
    refusal: str = ""


def decide(target: Wanted, copies: Sequence[Existing]) -> Decision:
    """Return the copy to keep, if any, and those to stop before the target's parts start."""
    own = [index for index, copy in enumerate(copies) if _stands_for(copy, target)]
    for copy in (copies[index] for index in own):
        would_leave_sandbox = copy.origin.is_sandboxed and not target.origin.is_sandboxed
        if would_leave_sandbox and not target.may_leave_sandbox:
            refusal = (
                f"{copy.name} runs in a sandbox, whose settings this folder does not have: run `appswitch app up` "
                "with --sandbox and its options, or with --no-sandbox"
            )
            return Decision(None, {}, refusal)
    replace = {index: reason for index in own if (reason := _misfit(copies[index], target))}
    fitting = sorted(
        (index for index in own if index not in replace),
        key=lambda index: (not copies[index].has_runner, copies[index].origin.run_dir != target.origin.run_dir),
    )
    replace |= {index: Misfit.DUPLICATE if copies[index].has_runner else Misfit.KILLED for index in fitting[1:]}
    return Decision(fitting[0] if fitting else None, replace)


def is_same_folder(one: FolderId | None, other: FolderId | None) -> bool:
    return one is not None and other is not None and one.matches(other)


def runs_file(copy: Existing, file: str, origin: Origin) -> bool:
    """Return whether a copy is one of this file, under any name, and even if the folder or the file was renamed."""
    has_same_path = os.path.dirname(copy.file) == os.path.dirname(file)
    if not (has_same_path or copy.is_pinned_release or _is_in_folder(copy, origin)):
        return False
    return (
        os.path.basename(copy.file) == os.path.basename(file)
        or copy.is_file_gone
        or copy.is_alternative
        or (copy.origin.has_default_file and origin.has_default_file)
    )


def _is_in_folder(copy: Existing, origin: Origin) -> bool:
    return copy.has_record_here or is_same_folder(copy.origin.folder, origin.folder)


def _stands_for(copy: Existing, target: Wanted) -> bool:
    """Return whether a copy is the target's application, under its present name and path or earlier ones."""
    if copy.name == target.name:
        return copy.is_folder_gone or runs_file(copy, target.file, target.origin)
    has_default_names = copy.origin.has_default_name and target.origin.has_default_name
    return has_default_names and runs_file(copy, target.file, target.origin)


def _misfit(copy: Existing, target: Wanted) -> Misfit | None:
    """Return why a copy of the target's application cannot be kept, or None if it can."""
    has_other_path = os.path.dirname(copy.file) != os.path.dirname(target.file)
    checks = (
        (copy.is_pinned_release, Misfit.PINNED_RELEASE),
        (has_other_path and _is_in_folder(copy, target.origin), Misfit.MOVED),
        (copy.is_folder_gone, Misfit.FOLDER_GONE),
        (copy.file != target.file, Misfit.OTHER_FILE),
        (copy.name != target.name, Misfit.RENAMED),
        (copy.is_cut_off, Misfit.CUT_OFF),
        (not copy.has_runner and copy.origin.run_dir != target.origin.run_dir, Misfit.KILLED),
    )
    return next((reason for applies, reason in checks if applies), None)
