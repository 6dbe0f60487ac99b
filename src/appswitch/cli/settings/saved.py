"""Decides which settings of the last `up` are restored. No I/O.

A setting stays in effect until it is given another value, is reset, or is removed from the settings file that had it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from appswitch.cli.settings.sources import Config, SettingSource
from appswitch.control.errors import SwitchError
from appswitch.switch.membership import SavedOption
from appswitch.switch.settings.spec import SETTINGS, SWITCH_SETTINGS

#: The value of --reset that resets every setting.
ALL = "all"
_KEYS = sorted(setting.key for setting in SWITCH_SETTINGS)


class Merged(NamedTuple):
    """The result of `merge`. `options` are to be saved. `restored` and `dropped` are keys of the old saved options."""

    config: Config
    options: dict[str, SavedOption]
    restored: list[str]
    dropped: list[str]


def merge(config: Config, saved: Mapping[str, SavedOption], reset: Collection[str] = ()) -> Merged:
    """Add the saved settings that still apply. Raises SwitchError if one of them is no longer valid."""
    options = {
        setting.key: SavedOption(config.given[setting], source.origin, source.layers[1:])
        for setting, source in config.sources.items()
        if setting in SWITCH_SETTINGS and setting in config.given
    }
    restored = {
        key: option
        for key, option in saved.items()
        if key in _KEYS and key not in reset and ALL not in reset and _still_applies(key, option, config)
    }
    if not _values(options | restored, "gateway"):
        restored = {key: option for key, option in restored.items() if not SETTINGS[key].needs_gateway}
    if _values(options | restored, "socket-group") not in ((), _values(saved, "socket-group")):
        restored.pop("socket-mode", None)  # a new group implies 0660, whatever the mode was
    given, sources = dict(config.given), dict(config.sources)
    for key, option in restored.items():
        setting, location = SETTINGS[key], f"the saved --{key} (`appswitch up --reset {key}` drops it)"
        sources[setting] = SettingSource("saved", location)
        try:
            given[setting] = tuple(setting.parse(value, location) for value in option.values)
        except ValueError as error:
            raise SwitchError(str(error)) from None
    options |= restored
    dropped = [key for key in _KEYS if key in saved and key not in options]
    return Merged(Config(given, sources, config.file), options, list(restored), dropped)


def _still_applies(key: str, option: SavedOption, config: Config) -> bool:
    """Return whether to keep a saved setting: it is lost to any new value, or when its line has left the file.

    `layers` has digests of the values given now, strongest first. One that the saved setting overrode is not new.
    """
    if layers := config.sources[SETTINGS[key]].layers:
        return layers[0] in option.overrides
    return option.origin != config.file


def _values(options: Mapping[str, SavedOption], key: str) -> tuple[str, ...]:
    return options[key].values if key in options else ()


def as_flag(key: str, values: Sequence[str]) -> str:
    """Format a setting as it is written on the command line."""
    if not SETTINGS[key].metavar:
        return f"--{key}" if "true" in values else f"no --{key}"
    return f"--{key} {','.join(values)}" if values else f"no --{key}"


def summary(merged: Merged, saved: Mapping[str, SavedOption]) -> list[str]:
    """Describe what was restored, changed and dropped, for the output of `up`."""
    messages = []
    if merged.restored:
        flags = " ".join(as_flag(key, merged.options[key].values) for key in merged.restored)
        messages.append(f"Restored from the last start: {flags} (`up --reset NAME` starts without one).")
    if changed := [
        as_flag(key, new.values) for key, new in merged.options.items() if saved.get(key, new).values != new.values
    ]:
        messages.append(f"Changed to: {' '.join(changed)}.")
    if merged.dropped:
        messages.append(f"No longer set: {', '.join(f'--{key}' for key in merged.dropped)}.")
    return messages
