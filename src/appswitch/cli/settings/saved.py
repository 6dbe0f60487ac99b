"""Decides which settings of a cluster member's last `appswitch up` the next one restores. This module does no I/O.

A setting stays in effect until it is given another value, is reset (--reset), or is removed from the settings file that
had it. For example, after `up --workers 4` with `workers = 2` in the file, a plain `up` restores 4. To recognize that
the file's 2 is not a new value, each saved setting has the digests of the values that it overrode.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from appswitch.cli.settings.sources import Config, SettingSource, lifted_by_empty_variable
from appswitch.cluster.router.membership import SavedOption
from appswitch.control.errors import SwitchError
from appswitch.switch.settings.spec import SETTINGS, SWITCH_SETTINGS

#: The value of --reset that resets every setting.
ALL = "all"
_KEYS = sorted(setting.key for setting in SWITCH_SETTINGS)


class Merged(NamedTuple):
    """The result of `merge`."""

    config: Config  # the given settings, with the restored ones added
    options: dict[str, SavedOption]  # what to save for the next start
    restored: list[str]  # the keys of the saved settings that still apply
    dropped: list[str]  # the keys of the saved settings that now have no value


def merge(config: Config, saved: Mapping[str, SavedOption], reset: Collection[str] = ()) -> Merged:
    """Add the saved settings that still apply. Raises SwitchError if one is invalid, or an empty variable lifts it."""
    options = {
        setting.key: SavedOption(config.given[setting], source.origin, overrides=source.digests[1:])
        for setting, source in config.sources.items()
        if setting in SWITCH_SETTINGS and setting in config.given
    }
    restored = {
        key: option
        for key, option in saved.items()
        if key in _KEYS and key not in reset and ALL not in reset and _still_applies(key, option, config)
    }
    if not _values(options | restored, "gateway"):  # without the gateway role, its dependent settings are invalid
        restored = {key: option for key, option in restored.items() if not SETTINGS[key].needs_gateway}
    socket_group = _values(options | restored, "socket-group")
    if socket_group and socket_group != _values(saved, "socket-group"):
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
    for key in dropped:
        if config.sources[SETTINGS[key]].is_emptied and key not in reset and ALL not in reset:
            raise lifted_by_empty_variable(SETTINGS[key], f"the saved {as_flag(key, saved[key].values)}")
    return Merged(Config(given, sources, config.file), options, list(restored), dropped)


def _still_applies(key: str, option: SavedOption, config: Config) -> bool:
    """Return whether to restore a saved setting: not if it has a new value now, or its line has left the file."""
    if digests := config.sources[SETTINGS[key]].digests:
        return digests[0] in option.overrides  # the value that wins now is one that the saved setting overrode before
    was_in_file = option.origin == config.file
    return not was_in_file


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
    if changed := [key for key, new in merged.options.items() if key in saved and saved[key].values != new.values]:
        messages.append(f"Changed to: {' '.join(as_flag(key, merged.options[key].values) for key in changed)}.")
    if merged.dropped:
        messages.append(f"No longer set: {', '.join(f'--{key}' for key in merged.dropped)}.")
    return messages
