"""The settings that a switch runs with, and the form in which they are saved across restarts of its supervisor.

The *keeper* is the process that holds this saved state, and starts each supervisor.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster.router.membership import Membership, SavedOption
from appswitch.control.paths import RunDir
from appswitch.model.cluster.gateway import GatewaySettings
from appswitch.switch.settings.spec import SWITCH_SETTINGS, SwitchSpec
from appswitch.util import previous_release

#: These have no key of their own in the keeper's state. The gateway's settings are nested under "gateway", the log
#: level is "level", and later supervisors inherit the control and metrics sockets themselves.
_STORED_ELSEWHERE = {"egress_gateway", "ingress", "publishers", "balancers", "connections"}
_STORED_ELSEWHERE |= {"log_level", "socket_mode", "socket_gid", "metrics"}


@dataclass(frozen=True)
class Settings(SwitchSpec):
    """The declared settings, and what `up` has worked out from them and from this host."""

    run_dir: RunDir
    #: The path of the file that saves the cluster membership. The keeper's state has it under the key "memory".
    membership_path: str = ""
    #: `workers` is only a limit: all workers but the first start on demand.
    workers_on_demand: bool = False
    #: The features that this kernel lacks, each with its consequence.
    missing: tuple[tuple[str, str], ...] = ()
    #: The settings as they were given, to be restored at the next start.
    options: Mapping[str, SavedOption] = field(default_factory=dict)
    #: The cluster to join at start. With `must_join`, the start fails unless a seed admits this host.
    cluster: Membership | None = None
    must_join: bool = False
    #: This host was a member before, so all seeds may be down.
    rejoining: bool = False

    @property
    def permanent_workers(self) -> int:
        """The number of workers that run even without a program."""
        return 1 if self.workers_on_demand else self.workers

    @property
    def gateway(self) -> GatewaySettings:
        publishers = [(int(uid), names) for uid, names in (text.split(":") for text in self.publishers)]
        return GatewaySettings(self.ingress, self.egress_gateway, publishers, self.balancers, self.connections)

    def document(self) -> dict[str, Any]:
        """Return the state from which later supervisors start. The membership is stored separately."""
        attributes = (setting.attribute for setting in SWITCH_SETTINGS if setting.attribute not in _STORED_ELSEWHERE)
        return {attribute: getattr(self, attribute) for attribute in attributes} | {
            "network": str(self.network),
            "gateway": self.gateway._asdict(),
            "run_dir": self.run_dir.path,
            "memory": self.membership_path,
            "workers_on_demand": self.workers_on_demand,
            "missing": self.missing,
            "options": self.options,
        }

    @classmethod
    def of(cls, document: dict[str, Any]) -> Settings:
        """Parse the result of `document`. A setting that is newer than the switch's start has its default."""
        gateway = GatewaySettings(**document.get("gateway", {}))
        stored = gateway._asdict()
        stored["egress_gateway"] = stored.pop("egress")
        stored["publishers"] = [f"{uid}:{names}" for uid, names in gateway.publishers]
        stored |= document
        for key, (attribute, default) in previous_release.CHANGED_DEFAULTS.items():
            if stored.get(attribute) == default and key not in document.get("options", {}):
                del stored[attribute]
        settings = cls(
            {},
            RunDir(document["run_dir"]),
            document["memory"],
            document.get("workers_on_demand", False),
            tuple((name, consequence) for name, consequence in document.get("missing", ())),
        )
        for setting in SWITCH_SETTINGS:
            if (value := stored.get(setting.attribute)) is not None:
                settings = settings.with_value(setting, *(value if setting.many else [value]))
        return settings


def actual_socket(run_dir: RunDir) -> dict[str, list[str]]:
    """Return the mode and group of a running switch's control socket, as in `comparable`. Raises OSError."""
    status = os.stat(run_dir.control)
    return {"socket-mode": [f"{status.st_mode & 0o777:04o}"], "socket-group": [str(status.st_gid)]}
