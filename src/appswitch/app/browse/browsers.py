"""Finds the browser that `BROWSER` names, or else an installed one, and tells its kind and its packaging."""

import os
import re
import shlex
import shutil
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch.paths import read_text
from appswitch.model.sandbox import user_folders

VARIABLE = "BROWSER"

_DEFAULTS = (
    *("chromium", "chromium-browser", "google-chrome", "google-chrome-stable", "firefox", "firefox-esr"),
    *("org.chromium.Chromium", "com.google.Chrome", "org.mozilla.firefox"),
    *("brave-browser", "brave", "microsoft-edge", "microsoft-edge-stable", "vivaldi", "vivaldi-stable", "librewolf"),
    *("com.brave.Browser", "com.microsoft.Edge", "com.vivaldi.Vivaldi", "io.gitlab.librewolf-community"),
)
_FLATPAK_EXPORTS = ("~/.local/share/flatpak/exports/bin", "/var/lib/flatpak/exports/bin")
#: Separates the commands in `BROWSER`. A colon in a URL or before a port does not.
_SEPARATOR = re.compile(r":(?!//|\d)")
#: Match the ways in which a command or a script starts a snap or a Flatpak.
_SNAP = re.compile(r"(?:/snap/bin/|\bsnap run )([\w-]*(?:chrom|firefox|brave|vivaldi|librewolf)[\w.-]*)")
_FLATPAK = re.compile(r"\bflatpak run (?:-\S+ +)*([A-Za-z][\w-]*(?:\.[\w-]+){2,})")
#: Matches a program to which a script passes its arguments.
_EXECUTED = re.compile(r"^\s*(?:\w+=\S*\s+|exec\s+)*(?!#)(\S+).*\"\$@\"", re.MULTILINE)
#: These options would give the browser another profile or proxy than the copy's.
_CONFLICTING = re.compile(r"--?(user-data-dir|profile|P|ProfileManager|temp-profile|proxy-.*|no-proxy-server)(=.*)?")
_ADVICE = "set it to chromium, google-chrome, brave-browser, microsoft-edge, vivaldi, firefox or librewolf"


class Browser(NamedTuple):
    """A browser's command, and which one it is. A snap or a Flatpak has a `package_folder` for its profiles."""

    command: list[str]
    product: str
    package_folder: str = ""  # relative to the home

    @property
    def kind(self) -> str:
        return user_folders.KINDS[self.product]


def find(environment: Mapping[str, str]) -> Browser:
    """Return the first installed browser of those that `BROWSER` lists, or of the usual ones. Raises SwitchError."""
    search_path = _search_path(environment)
    if not (value := environment.get(VARIABLE, "").strip()):
        for name in _DEFAULTS:
            if program := shutil.which(name, path=search_path):
                return _describe([program])
        raise SwitchError("no supported browser is installed: install Chromium or Firefox, or give --proxy-only")
    errors = []
    for entry in filter(None, map(str.strip, _SEPARATOR.split(value))):
        try:
            return _describe(_command(entry, search_path))
        except SwitchError as error:
            errors.append(error)
    raise next(iter(errors), SwitchError(f"{VARIABLE} names no program: {_ADVICE}"))


def _search_path(environment: Mapping[str, str]) -> str:
    """Return the folders in which to look for a browser. A relative one would be the project's."""
    folders = [*environment.get("PATH", os.defpath).split(":"), "/snap/bin", *map(os.path.expanduser, _FLATPAK_EXPORTS)]
    return ":".join(filter(os.path.isabs, folders))


def _command(entry: str, search_path: str) -> list[str]:
    """Return the words of one entry of `BROWSER`, beginning with an absolute path. Raises SwitchError."""
    try:
        words = [entry] if os.path.isabs(entry) and os.path.isfile(entry) else shlex.split(entry)
    except ValueError as error:
        raise SwitchError(f"{VARIABLE} cannot be read ({str(error).lower()}): {_ADVICE}") from None
    name, *options = words or [""]
    if (program := shutil.which(os.path.expanduser(name), path=search_path)) is None:
        raise SwitchError(f"{VARIABLE} names {name[:80]!r}, which is not installed: {_ADVICE}")
    for option in filter(_CONFLICTING.fullmatch, options):
        problem = f"{VARIABLE} has {option.partition('=')[0]}, but each copy gets its own profile and proxy"
        raise SwitchError(f"{problem}: leave that option out")
    return [os.path.abspath(program), *(option for option in options if option != "%s")]


def _describe(command: list[str]) -> Browser:
    program = command[0]
    script = read_text(program)
    return describe(command, os.path.realpath(program), script if script.startswith("#!") else "")


def describe(command: Sequence[str], real_path: str, script: str) -> Browser:
    """Recognize a command by its words, its program's real path, and its text if it is a script. Raises SwitchError."""
    name = os.path.basename(command[0])
    if name.lower().endswith(".exe"):
        raise SwitchError(
            f"{VARIABLE} names a Windows program, which cannot use a profile of this system: run `appswitch app browse "
            "--proxy-only --any-user`, and start the browser as that says"
        )
    line = " ".join(command)
    is_launcher = name in ("flatpak", "snap")
    names = [line] if is_launcher else [os.path.basename(real_path), name]
    products = filter(None, map(user_folders.browser_product, names))
    # Chromium's own program has the name `chrome` too.
    if (product := min(products, key=lambda each: each == user_folders.CHROME, default=None)) is None:
        raise SwitchError(
            f"{VARIABLE} names {name[:80]}, which cannot be given a profile and a proxy: {_ADVICE}, or to a wrapper "
            "with such a name"
        )
    folder = ""
    if flatpak := _FLATPAK.search(line) or _FLATPAK.search(script):
        folder = user_folders.flatpak_profiles(flatpak[1])
    elif snap := _SNAP.search(line) or _SNAP.search(script):
        folder = user_folders.snap_profiles(snap[1].partition(".")[0])
    elif os.path.basename(real_path) == "snap":  # an alias, or the folder of another distribution
        folder = user_folders.snap_profiles(name.partition(".")[0])
    return Browser(list(command), _wrapped_product(product, script), folder)


def _wrapped_product(named: str, script: str) -> str:
    """Return the browser that a wrapper starts. A name such as `my-chrome` may stand for any of Chrome's relatives."""
    if named not in (user_folders.CHROME, user_folders.FIREFOX):
        return named
    programs = (os.path.basename(path) for path in reversed(_EXECUTED.findall(script)))
    return next(filter(None, map(user_folders.browser_product, programs)), named)
