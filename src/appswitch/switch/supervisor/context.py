"""The objects that the supervisor's components share."""

from dataclasses import dataclass

from appswitch.control.paths import RunDir
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.registry import Registry
from appswitch.switch.supervisor.children.children import Children
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.children.roles import Roles
from appswitch.switch.supervisor.control import ControlServer
from appswitch.switch.supervisor.keeper_link import KeeperLink


@dataclass(frozen=True, slots=True)
class SupervisorContext:
    """These objects never call a component directly: they report events to `Supervisor`, which passes them on."""

    run_dir: RunDir
    registry: Registry
    loop: SupervisorLoop
    forks: Forks
    keeper: KeeperLink
    children: Children
    roles: Roles
    control: ControlServer
