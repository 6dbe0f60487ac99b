"""Which options of the last `up` still hold. No I/O.

An option holds until it is given another value, is reset, or is removed from the settings file that had it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from appswitch.cli.settings.sources import Settings
from appswitch.switch.membership import SavedOption

ALL = "all"


class Merged(NamedTuple):
    """`options` are to be saved. `restored` and `dropped` name the earlier ones that still hold, and that are unset."""

    settings: Settings
    options: dict[str, SavedOption]
    restored: list[str]
    dropped: list[str]


def merge(given: Settings, saved: Mapping[str, SavedOption], reset: Collection[str] = ()) -> Merged:
    """Raises SwitchError if a saved value is no longer valid."""
    names = given.switch_options()
    options = {
        name: SavedOption(one.values, given.origin(name), one.layers[1:])
        for name in names
        if given.is_set(name) and (one := given.found[name])
    }
    holding = {
        name: option
        for name, option in saved.items()
        if name in names and name not in reset and ALL not in reset and _holds(name, option, given)
    }
    if not _values(options | holding, "gateway"):
        holding.pop("gateway-allow", None)
        holding.pop("proxy-protocol", None)
    if _values(options | holding, "socket-group") not in ((), _values(saved, "socket-group")):
        holding.pop("socket-mode", None)  # a new group implies 0660, whatever the mode was
    for name, option in holding.items():
        given = given.with_saved(name, option.values)
    options |= holding
    return Merged(given, options, list(holding), [name for name in names if name in saved and name not in options])


def _holds(name: str, option: SavedOption, given: Settings) -> bool:
    if layers := given.found[name].layers:
        return layers[0] in option.overrides  # a flag goes on overriding a line that has not changed since
    return option.origin != given.file


def _values(options: Mapping[str, SavedOption], name: str) -> tuple[str, ...]:
    return options[name].values if name in options else ()


def shown(name: str, values: Sequence[str]) -> str:
    """An option as it is written on the command line."""
    if name == "egress-gateway":
        return f"--{name}" if "true" in values else f"no --{name}"
    return f"--{name} {','.join(values)}" if values else f"no --{name}"


def summary(merged: Merged, saved: Mapping[str, SavedOption]) -> list[str]:
    """Sentences for the output of `up`."""
    sentences = []
    if merged.restored:
        options = " ".join(shown(name, merged.options[name].values) for name in merged.restored)
        sentences.append(f"Restored from the last start: {options} (`up --reset NAME` starts without one).")
    if changed := [
        shown(name, new.values) for name, new in merged.options.items() if saved.get(name, new).values != new.values
    ]:
        sentences.append(f"Changed to: {' '.join(changed)}.")
    if merged.dropped:
        sentences.append(f"No longer set: {', '.join(f'--{name}' for name in merged.dropped)}.")
    return sentences
