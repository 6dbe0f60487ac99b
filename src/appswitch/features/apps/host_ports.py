"""Adds *host ports*, the ports of the machine's localhost that parts may reach, to an application's plan.

Those of `app up --host-ports` are remembered in a file of the user's, for all worktrees of the git repository.

With `all`, a part's health command cannot reach the machine's localhost until that part listens, so that the machine's
server cannot make it pass.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from appswitch.control.errors import SwitchError
from appswitch.features.apps.file.document import EXTERNAL
from appswitch.features.apps.plan import Plan
from appswitch.linux import storage
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts

_OPTION = "--host-port="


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
    """The host ports of a repository, as `loader.repository` returns it.

    They stay in the first of the state `homes` that has them.
    """

    def __init__(self, repository: Path, homes: Sequence[str]) -> None:
        self._repository = repository
        name = hashlib.sha256(os.fsencode(self._repository)).hexdigest()[:16]
        self._paths = [Path(home, "host-ports", f"{name}.json") for home in homes]
        self._path = next(filter(os.path.exists, self._paths), self._paths[0])

    def read(self) -> HostPorts:
        """Return the ports. Raises SwitchError if the file is damaged."""
        if not os.path.exists(self._path):
            return ()
        try:
            return host_ports.parse([json.loads(self._path.read_bytes())["ports"]])
        except (OSError, ValueError, LookupError, TypeError, AttributeError):
            raise SwitchError(
                f"the host ports in {self._path} cannot be read: set them again with `appswitch app up --host-ports`"
            ) from None

    def write(self, ports: HostPorts) -> None:
        """Replace the ports. Raises SwitchError if that fails."""
        document = {"repository": str(self._repository), "ports": host_ports.show(ports)}
        try:
            if ports:  # several worktrees may start at once, so each has a temporary file of its own
                file = storage.File(str(self._path), json.dumps(document).encode(), 0o600)
                storage.write_all([file], suffix=f".{os.getpid()}")
            else:
                for path in filter(os.path.exists, self._paths):
                    path.unlink(missing_ok=True)
        except OSError as error:
            raise SwitchError(
                f"cannot remember the host ports in {self._path.parent} ({error.strerror}): fix that, or set "
                "XDG_STATE_HOME to a folder that you can write to"
            ) from None
