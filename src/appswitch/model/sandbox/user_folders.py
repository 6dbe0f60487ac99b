"""Names the folders in which AppSwitch keeps a user's profiles, their sandboxes' homes, and their browser profiles."""

lazy from collections.abc import Mapping

from appswitch.model.sandbox.home import XDG_FOLDERS

#: The name of a folder that has a symbolic link to each recorded state home (`control/state_homes.py`).
STATE_LINKS = "state-homes"
#: The folder of a state home that has the browser profiles of `appswitch app browse`.
BROWSERS = "browsers"
#: The folder of a state home that has the sockets and the records of the copies' own Docker.
DOCKER = "docker"
#: The supported browsers. The first two also name the kinds of browsers.
CHROMIUM, FIREFOX = "chromium", "firefox"
CHROME, BRAVE, EDGE, VIVALDI, LIBREWOLF = "chrome", "brave", "edge", "vivaldi", "librewolf"
KINDS = dict.fromkeys((CHROMIUM, CHROME, BRAVE, EDGE, VIVALDI), CHROMIUM) | dict.fromkeys((FIREFOX, LIBREWOLF), FIREFOX)
#: The words by which a name implies a browser. The first one that occurs counts.
_WORDS = {word: word for word in (LIBREWOLF, FIREFOX, BRAVE, VIVALDI)}
_WORDS |= {"microsoft-edge": EDGE, "microsoft.edge": EDGE, "msedge": EDGE, "chromium": CHROMIUM, "chrom": CHROME}


def browser_product(name: str) -> str | None:
    """Return the browser that the name of a program or a package implies, or None."""
    return next((product for word, product in _WORDS.items() if word in name.lower()), None)


def snap_profiles(name: str) -> str:
    """Return the folder for a snap's browser profiles, relative to the home. It can write nowhere else."""
    return f"snap/{name}/common/appswitch"


def flatpak_profiles(name: str) -> str:
    """Return the folder for a Flatpak's browser profiles, relative to the home."""
    return f".var/app/{name}/appswitch"


#: Patterns for those folders of all packages.
PACKAGE_PROFILES = (snap_profiles("*"), flatpak_profiles("*"))


class UserFolders:
    """The folders of the user who has this environment and home folder."""

    def __init__(self, environment: Mapping[str, str], home: str) -> None:
        self.config = _base(environment, home, "XDG_CONFIG_HOME") + "/appswitch"
        self.state = _base(environment, home, "XDG_STATE_HOME") + "/appswitch"
        self.profiles = f"{self.config}/profiles"
        self.homes = f"{self.state}/homes"


def _base(environment: Mapping[str, str], home: str, variable: str) -> str:
    value = environment.get(variable, "")
    return value.rstrip("/") if value.startswith("/") else f"{home}/{XDG_FOLDERS[variable]}"
