"""Finds and reads the TOML file with the settings of `appswitch up`, in whatever encoding an editor has saved it."""

import os
import re
import stat
import unicodedata
from collections.abc import Mapping
from typing import Any, NamedTuple
lazy import tomllib

from appswitch.cli.main import warn
from appswitch.cli.parsing.options import UsageError, suggestion
from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import untrusted
from appswitch.switch.settings.spec import SETTINGS, SwitchSpec
from appswitch.util.text import saved_text
from appswitch.util.text.toml_limits import check_limits

SYSTEM_PATH = "/etc/appswitch/appswitch.toml"
_MAX_SIZE = 1 << 20


class SettingsFile(NamedTuple):
    """The file's text and its parsed TOML. Both are empty if it does not exist."""

    path: str
    text: str = ""
    table: Mapping[str, Any] = {}

    def values(self, key: str, many: bool) -> list[object]:
        """Return a key's value as a list; with `many`, a TOML list gives its items. Integers become strings."""
        value = self.table[key]
        items = value if many and isinstance(value, list) else [value]
        return [self._format_int(key, item) if type(item) is int else item for item in items]

    def _format_int(self, key: str, number: int) -> str:
        """Format an integer. A socket mode is formatted in octal (0o660 parses to 432) unless it was written as 660."""
        is_decimal = re.search(rf"""^\s*["']?{key}["']?\s*=\s*{number}\b""", self.text, re.MULTILINE)
        return f"{number:o}" if key == SwitchSpec.socket_mode.key and not is_decimal else str(number)


def locate(option: str | None, environ: Mapping[str, str], uid: int) -> tuple[str, bool]:
    """Return the file's path, and whether it must exist. `option` is the value of --config."""
    if option == "":
        raise UsageError("--config needs the name of a file")
    if chosen := option or environ.get("APPSWITCH_CONFIG"):
        return os.path.abspath(chosen), True
    base = environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(base):
        base = os.path.join(environ.get("HOME", "/nonexistent"), ".config")
    return SYSTEM_PATH if uid == 0 else f"{base}/appswitch/appswitch.toml", False


def read(path: str, required: bool) -> SettingsFile:
    """Read the file, and warn if it exposes a secret. Raises SwitchError if it is invalid or has an unknown key."""
    try:
        with open(path, "rb", opener=untrusted.open_file) as stream:
            data, mode = stream.read(_MAX_SIZE + 1), os.fstat(stream.fileno()).st_mode
    except FileNotFoundError, NotADirectoryError:
        if required:
            raise SwitchError(f"{path} does not exist: give --config an existing file") from None
        return SettingsFile(path)
    except OSError as error:
        raise SwitchError(f"cannot read {path} ({error.strerror}): fix that, or give --config another file") from None
    if len(data) > _MAX_SIZE:
        raise SwitchError(f"{path} is larger than {_MAX_SIZE >> 20} MiB: give --config a file of settings")

    text = decode(path, data)
    try:
        check_limits(text)
        file = SettingsFile(path, text, tomllib.loads(text))
    except (ValueError, RecursionError) as error:
        raise SwitchError(f"{path} is not TOML: {_with_hint(text, str(error))}") from None
    for key, value in file.table.items():
        if key not in SETTINGS and isinstance(value, dict):
            raise SwitchError(f"{path}: settings belong at the top level, not in a table: remove the line [{key}]")
        if key not in SETTINGS:
            hint = "give it as --run-dir or $APPSWITCH_RUN_DIR" if key == "run-dir" else "see `appswitch config show`"
            raise SwitchError(f"{path}: unknown setting {key!r}{suggestion(key, SETTINGS)}: {hint}")
        has_secret = any(SETTINGS[key].parser.is_secret(str(item)) for item in file.values(key, many=True))
        if has_secret and mode & (stat.S_IRGRP | stat.S_IROTH):
            warn(f"others can read {path}, which has a secret ({key}): `chmod 600 {path}`")
    return file


def decode(path: str, data: bytes) -> str:
    """Return the text of a TOML file, with Unix line endings. Raises SwitchError if it is not text."""
    try:
        return saved_text.decode(data).replace("\r\n", "\n").replace("\r", "\n")
    except saved_text.NotText as error:
        raise SwitchError(f"{path} is not TOML: {error}; save it as UTF-8") from None


def _with_hint(text: str, error: str) -> str:
    """Extend a TOML error with the offending character if that is hard to see, or else with an example."""
    if match := re.search(r"at line (\d+), column (\d+)", error):
        char = text.split("\n")[int(match[1]) - 1][int(match[2]) - 1 : int(match[2])]
        if char and not (char.isascii() and char.isprintable()):
            return f"{error}, where there is {unicodedata.name(char, 'a control character')} (U+{ord(char):04X})"
    return f'{error}; write settings as in workers = 2 and log-level = "info"'
