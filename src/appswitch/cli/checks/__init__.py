"""The checks of `appswitch doctor`. Each is a function that takes `HostFacts` and yields `Finding`s.

`host` and `network` inspect the system, and `end_to_end` runs a test program. No check leaves anything behind. A check
function's name appears in the output of `doctor`, so it must not change.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.cli.output.formatting import Row
from appswitch.cli.settings.sources import Config
from appswitch.control.paths import RunDir

OK, NOTE, PROBLEM = "ok", "note", "problem"


class Finding(NamedTuple):
    """One result of a check. `fix` tells the user what to do about it."""

    state: str
    text: str
    fix: str | None = None


class HostFacts(NamedTuple):
    """The input of every check. `settings` is None if they are invalid. The last three are empty if no switch is up."""

    uid: int
    run_dir: RunDir
    settings: Config | None = None
    status: Mapping[str, Any] = {}
    members: Sequence[Row] = ()
    services: Sequence[Row] = ()


def from_message(state: str, message: object) -> Finding:
    """Make a finding from an error message of the form "problem: fix", which is split at its last colon."""
    text, _, fix = str(message).rpartition(": ")
    return Finding(state, text, fix) if text else Finding(state, fix)
