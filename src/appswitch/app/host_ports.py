"""Adds *host ports*, the ports of the machine's localhost that parts may reach, to an application's plan.

Those of `app up --host-ports` are remembered in a file of the user's, for all worktrees of the git repository.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path

from appswitch.app.file.document import EXTERNAL
from appswitch.app.plan import Plan
from appswitch.app.store.remembered import RememberedSetting, SettingKind
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts

_OPTION = "--host-port="
_SETTING = SettingKind("host-ports", "the host ports", "set them again with `appswitch app up --host-ports`")


def added(plan: Plan, ports: HostPorts) -> Plan:
    """Return the plan in which all parts, and the commands of `app run`, may also reach these ports."""

    def extended(options: list[str]) -> list[str]:
        others = [option for option in options if not option.startswith(_OPTION)]
        together = host_ports.union(_in_options(options), ports)
        return [*others, _OPTION + host_ports.show(together)] if together else others

    parts = {
        key: part if part.kind == EXTERNAL else part._replace(options=extended(part.options))
        for key, part in plan.parts.items()
    }
    return plan._replace(parts=parts, options=extended(plan.options))


def in_use(plan: Plan) -> HostPorts:
    """Return the ports that any part may reach."""
    return host_ports.union(*(_in_options(part.options) for part in plan.parts.values()))


def _in_options(options: Iterable[str]) -> HostPorts:
    return host_ports.union(*(host_ports.parse([each[len(_OPTION) :]]) for each in options if each.startswith(_OPTION)))


class RememberedPorts:
    """The host ports of a repository. The methods raise SwitchError."""

    def __init__(self, path: Path, homes: Sequence[str], *, is_folder: bool = False) -> None:
        """`path` is what `git_layout.repository` has returned, or with `is_folder` any folder in the repository."""
        self._file = (RememberedSetting.around if is_folder else RememberedSetting)(_SETTING, path, homes)

    def read(self) -> HostPorts:
        return self._file.read(lambda fields: host_ports.parse([fields["ports"]])) or ()

    def write(self, ports: HostPorts) -> None:
        self._file.write({"ports": host_ports.show(ports)} if ports else None)
