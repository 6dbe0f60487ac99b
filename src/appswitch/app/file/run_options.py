"""Checks a part's options as the switch will, so that a mistake is reported with its line before anything starts."""

from __future__ import annotations

import re

from appswitch.app.file.document import AppEntry, FileError
from appswitch.model import app_tags
from appswitch.model.identity import Refusal
from appswitch.model.program_spec import FIELDS, ProgramSpec, Repeated
from appswitch.switch.program_request import check_request

Options = dict[str, list[str]]


def arguments(path: str, entry: AppEntry, options: Options, tags: list[str], links: dict[str, str]) -> list[str]:
    """Return the arguments of `appswitch run` for an entry. Raises FileError if the switch would refuse them.

    `tags` are the tags that make the program a part. `links` are validated too, but are not in the result.
    """
    for tag in options.get("tag", ()):
        if (key := tag.partition("=")[0]) in app_tags.KEYS:
            raise FileError(path, entry.line_of("tag"), f"the tag {key} is set by AppSwitch: choose another key")
    if problem := _refusal_message(options):
        # Not every message names its option, so find the key whose removal changes the message.
        keys = [*(key for key in entry.options if problem.startswith(f"--{key} ")), *entry.options]
        causes = (key for key in keys if _refusal_message(_without(options, key)) != problem)
        raise FileError(path, entry.line_of(next(causes, "")), re.sub(r"(?<![\w'-])--(?=[a-z])", "", problem))
    options = options | {"tag": [*options.get("tag", ()), *tags]}
    if problem := _refusal_message(options | {"tag": [*options["tag"], f"{app_tags.MANAGED}=true"]}):
        reason = f"[{entry.name}] has too many tags, and with strict each of its needs is one ({problem})"
        raise FileError(path, entry.line_of("needs"), reason)
    if problem := _refusal_message(options | {"link": [*options.get("link", ()), *map("=".join, links.items())]}):
        raise FileError(path, entry.line, f"the application has too many parts with long names ({problem})")
    return [f"--{key}={value}" for key, values in options.items() for value in values]


def _without(options: Options, key: str) -> Options:
    return {"name": ["app"]} | {other: values for other, values in options.items() if other != key}


def _refusal_message(options: Options) -> str | None:
    """Return the message with which the switch would refuse these options, or None."""
    values = {
        field: options[field.option] if isinstance(field, Repeated) else options[field.option][0]
        for field in FIELDS
        if field.option in options
    }
    try:
        check_request(ProgramSpec(values).request())
    except Refusal as refusal:
        return str(refusal)
    return None
