"""Names the folders in which AppSwitch keeps a user's profiles, and the homes of their sandboxes."""

from __future__ import annotations

from appswitch.model.sandbox.home import XDG_FOLDERS

TYPE_CHECKING = False  # `typing` and `collections` are slow to import
if TYPE_CHECKING:
    from collections.abc import Mapping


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
