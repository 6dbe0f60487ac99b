"""Runs the same tests in other settings, such as a secure cluster: `pytest --setting secure`.

The fixtures call the hooks of each setting in `active`, which is empty by default. `kinds` has the settings, and
`plugin` selects them, leaves out the tests that are marked `not_in` one of them, and counts the rest.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from ..modes import MODES, Mode

if TYPE_CHECKING:
    from ..hosts import Hosts
    from ..switch import Switch


class Setting:
    """The hooks by which a setting changes the fixtures."""

    name: str
    #: Whether it changes only what happens between hosts.
    needs_hosts = False

    def network(self, hosts: Hosts) -> AbstractContextManager[object]:
        """Prepare new hosts. The context ends when they are closed."""
        return nullcontext()

    def command(self, switch: Switch, argv: Sequence[str]) -> Sequence[str]:
        """Return what to run in place of a command."""
        return argv

    def environment(self, switch: Switch, variables: dict[str, str]) -> dict[str, str]:
        """Return the environment that a command gets in place of this one."""
        return variables

    def after_up(self, switch: Switch) -> None:
        """Prepare a switch that has started."""

    def before_checks(self) -> None:
        """Act between a test's set-up and its checks."""

    def affects(self, switch: Switch) -> bool:
        """Return whether a switch is really in this setting."""
        return False


active: list[Setting] = []
#: The names of the settings that have had an effect on the current test.
in_effect: set[str] = set()


def note_effects(switch: Switch) -> None:
    """Record the settings that a switch is in, before it is closed or when its test ends."""
    in_effect.update(setting.name for setting in active if setting.name not in in_effect and setting.affects(switch))


def is_active(name: str) -> bool:
    return any(setting.name == name for setting in active)


def default_mode() -> Mode:
    """Return the mode of hosts whose test names none."""
    return MODES[1] if is_active("user") else MODES[0]
