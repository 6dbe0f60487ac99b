"""The settings of a switch, and what of them outlives its supervisor."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.model.gateway import GatewaySettings
from appswitch.switch import membership
from appswitch.switch.registry import PER_USER
from appswitch.trap.options import ALLOW


@dataclass(frozen=True, slots=True)
class Settings:
    """Of a switch. `upstreams`: DNS servers to ask instead of the host's; `shared`: names that everybody may join.

    `cluster`: of which it is to be a member from the start, with `must_join` only if one of the seeds takes it;
    `memory`: the file that keeps the membership. `missing`: features that this kernel lacks, and what follows.
    `per_user`: programs that a user may have at a time. `egress`: of programs that do not choose.
    `metrics`: the address and port for them, if any. `rejoining`: it was a member before, so the seeds may be down.
    `options`: those of `up` as they were given. `workers_on_demand`: `workers` is only the limit.
    """

    run_dir: RunDir
    network: ipaddress.IPv4Network
    workers: int
    socket_mode: int = 0o600
    socket_gid: int | None = None
    shared: tuple[str, ...] = ()
    upstreams: tuple[str, ...] = ()
    cluster: membership.Membership | None = None
    must_join: bool = False
    memory: str = ""
    missing: tuple[tuple[str, str], ...] = ()
    per_user: int = PER_USER
    egress: str = ALLOW
    gateway: GatewaySettings = field(default_factory=GatewaySettings)
    metrics: str = ""
    rejoining: bool = False
    options: Mapping[str, membership.SavedOption] = field(default_factory=dict)
    workers_on_demand: bool = False

    @property
    def permanent_workers(self) -> int:
        """How many run even without a program."""
        return 1 if self.workers_on_demand else self.workers

    def by_option(self, log_level: str) -> dict[str, list[str]]:
        """The effective value of each switch option of `up`, in a form that can be compared and given again."""
        values: dict[str, Iterable[object]] = {
            "range": [self.network],
            "per-user": [self.per_user],
            "workers": [self.workers],
            "socket-mode": [f"{self.socket_mode:04o}"],
            "socket-group": [os.getegid() if self.socket_gid is None else self.socket_gid],
            "share": sorted(set(self.shared)),
            "resolver": self.upstreams,
            "egress": [self.egress],
            "egress-gateway": [str(self.gateway.egress).lower()],
            "gateway": sorted(set(self.gateway.ingress)),
            "gateway-allow": sorted({f"{uid}:{names}" for uid, names in self.gateway.publishers}),
            "gateway-connections": [self.gateway.connections],
            "proxy-protocol": sorted(set(self.gateway.balancers)),
            "metrics": [self.metrics] if self.metrics else [],
            "log-level": [log_level],
        }
        return {name: list(map(str, each)) for name, each in values.items()}

    def with_actual_socket(self) -> Settings:
        """With the mode and group that the running switch's control socket has. Raises OSError."""
        found = os.stat(self.run_dir.control)
        return replace(self, socket_mode=found.st_mode & 0o777, socket_gid=found.st_gid)

    def document(self) -> dict[str, Any]:
        """For the supervisors after the first, of whatever version; the cluster is told them apart from it."""
        return {
            "run_dir": self.run_dir.path,
            "network": str(self.network),
            "workers": self.workers,
            "workers_on_demand": self.workers_on_demand,
            "shared": self.shared,
            "upstreams": self.upstreams,
            "memory": self.memory,
            "missing": self.missing,
            "per_user": self.per_user,
            "egress": self.egress,
            "gateway": self.gateway._asdict(),
            "options": self.options,
        }

    @classmethod
    def of(cls, document: dict[str, Any]) -> Settings:
        """From such a document."""
        return cls(
            RunDir(document["run_dir"]),
            ipaddress.IPv4Network(document["network"]),
            document["workers"],
            shared=tuple(document["shared"]),
            upstreams=tuple(document["upstreams"]),
            memory=document["memory"],
            missing=tuple((name, without) for name, without in document.get("missing", ())),
            per_user=document.get("per_user", PER_USER),
            egress=document.get("egress", ALLOW),
            gateway=GatewaySettings(**document.get("gateway", {})),
            workers_on_demand=document.get("workers_on_demand", False),
        )
