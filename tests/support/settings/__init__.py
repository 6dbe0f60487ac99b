"""Runs the same tests in other settings, such as a secure cluster: `pytest --setting secure`.

The fixtures call the hooks of `current`, which change nothing by default. `kinds` has the other settings, and `plugin`
selects one, leaves out the tests that are marked `not_in` it, and counts the rest.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING

from ..modes import MODES

if TYPE_CHECKING:
    from ..hosts import Hosts
    from ..switch import Switch


class Setting:
    """The default setting, and the hooks by which another one changes the fixtures."""

    name = "default"
    #: The mode of hosts whose test names none.
    mode = MODES[0]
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

    def after_up(self, switch: Switch, options: Sequence[str]) -> None:
        """Prepare a switch that has started with these options."""

    def affects(self, switch: Switch) -> bool:
        """Return whether a switch is really in this setting. The plugin asks at the end of each test."""
        return False


current = Setting()
