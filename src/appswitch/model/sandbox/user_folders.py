"""Names the folders in which AppSwitch keeps a user's profiles, their sandboxes' homes, and their browser profiles."""

lazy from collections.abc import Mapping

from appswitch.model.sandbox.home import XDG_FOLDERS

#: The name of a folder that has a symbolic link to each recorded state home (`control/state_homes.py`).
STATE_LINKS = "state-homes"
#: The folder of a state home that has the browser profiles of `appswitch app browse`.
BROWSERS = "browsers"
#: The folder of a state home that has the sockets and the records of the copies' own Docker.
DOCKER = "docker"
#: The kinds of browsers.
CHROMIUM, FIREFOX = "chromium", "firefox"


def browser_kind(name: str) -> str | None:
    """Return the kind of browser that the name of a program or a package implies, or None."""
    lower = name.lower()
    return FIREFOX if "firefox" in lower else CHROMIUM if "chrom" in lower else None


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
