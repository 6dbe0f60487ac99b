"""The checks of `appswitch doctor`: those of the `host`, and those of the `network`. None leaves anything behind."""

from __future__ import annotations

from typing import Any, NamedTuple

from appswitch.cli.settings.sources import Config
from appswitch.control.paths import RunDir

OK, NOTE, PROBLEM = "ok", "note", "problem"
Row = dict[str, Any]


class Finding(NamedTuple):
    state: str
    text: str
    mend: str | None = None


class Facts(NamedTuple):
    """What the checks start from. `settings`: None when they are wrong. The last three are empty without a switch."""

    uid: int
    run_dir: RunDir
    settings: Config | None
    status: Row
    members: list[Row]
    services: list[Row]


def of_sentence(state: str, sentence: object) -> Finding:
    """Our errors end in what to do, after a colon."""
    text, _, mend = str(sentence).rpartition(": ")
    return Finding(state, text, mend) if text else Finding(state, mend)
