"""Parses .foreman, the file of foreman's default options. It is YAML, of which only `key: value` lines occur."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field

from appswitch.app.file import document
from appswitch.app.file.document import FileError, format_value
from appswitch.util.text.number import whole

FILE_NAME = ".foreman"
_OPTION = re.compile(r""":?([\w-]+)\s*:\s+(?:"([^"]*)"|'([^']*)'|([^\s#].*?))(?:\s+#.*)?""")
#: The options that concern only foreman's output and its exports.
_IRRELEVANT = ("color", "timestamp", "app", "log", "run", "template", "user")
_MAX_LINE_LENGTH = 4096


@dataclass(slots=True)
class ForemanOptions:
    """The options that AppSwitch uses. `formation` has the number of processes by name, with "all" for the others."""

    procfile: str | None = None
    port: str | None = None
    env_files: list[str] | None = None
    env_line: int = 1
    formation: dict[str, int] = field(default_factory=dict)


def parse(path: str, text: str, warn: Callable[[str], object]) -> ForemanOptions:
    """Return the options, and warn of those that have no effect. Raises FileError for an invalid value."""
    options, ignored = ForemanOptions(), []
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith(("#", "---")):
            continue
        match = _OPTION.fullmatch(line) if len(line) <= _MAX_LINE_LENGTH and "\0" not in line else None
        key, value = (match[1].lower(), match[2] or match[3] or match[4] or "") if match else ("", "")
        try:
            if key == "procfile":
                options.procfile = value
            elif key == "port":
                if whole(value, 1, 65535) is None:
                    raise ValueError(f"takes a number from 1 to 65535, not {format_value(value)}")
                options.port = value
            elif key == "env":
                options.env_files, options.env_line = document.env_file_names(value.split(",")), number
            elif key == "formation":
                options.formation = dict(map(_parse_count, filter(str.strip, value.split(","))))
            elif key not in _IRRELEVANT:
                ignored.append(number)
        except ValueError as error:
            raise FileError(path, number, f"{key} {error}") from None
    if ignored:
        warn(document.skipped_lines_message(path, ignored, "procfile, port, env or formation, as in port: 3000"))
    return options


def _parse_count(text: str) -> tuple[str, int]:
    name, _, digits = text.partition("=")
    if (count := whole(digits.strip(), 0, document.MAX_INSTANCES)) is None:
        raise ValueError(f"takes NAME=COUNT, with counts up to {document.MAX_INSTANCES}, not {format_value(text)}")
    return name.strip().lower(), count
