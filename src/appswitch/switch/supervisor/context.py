"""What the larger parts of the supervisor all work with."""

from __future__ import annotations

from dataclasses import dataclass

from appswitch.control.paths import RunDir
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.registry import Registry
from appswitch.switch.supervisor.children import Children
from appswitch.switch.supervisor.control import Control
from appswitch.switch.supervisor.forks import Forks
from appswitch.switch.supervisor.keeper_link import KeeperLink
from appswitch.switch.supervisor.roles import Roles


@dataclass(frozen=True, slots=True)
class Context:
    """None of these knows the parts that use it: each tells `Supervisor` of its events, which passes them on."""

    run_dir: RunDir
    registry: Registry
    loop: SupervisorLoop
    forks: Forks
    keeper: KeeperLink
    children: Children
    roles: Roles
    control: Control
