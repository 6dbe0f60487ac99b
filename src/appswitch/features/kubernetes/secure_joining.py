"""Decides how the agent of a secure cluster's member keeps a usable token in the Secret.

A token admits hosts only at the *admin* that has issued it. So the Secret also has the cluster's *authority*, with
which another node becomes an admin when that one is gone.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.cluster.token import Token
from appswitch.features.secure.trust.issued_tokens import id_of

NOTHING, CREATE, JOIN, LEAVE, PUBLISH, CONFLICT = "nothing", "create", "join", "leave", "publish", "conflict"
IMPORT = "import"


class SecureView(NamedTuple):
    """What this member knows of its cluster."""

    label: str
    name: str
    alive: Collection[str]  # the names of the live members
    admins: Mapping[str, str]  # the names of the live admins, by their addresses outside the tunnel
    is_alone: bool = False  # no other host has a certificate
    was_absent: bool = False  # this host was removed for its absence
    valid_tokens: Collection[str] = ()  # the IDs of those that this host has issued

    @property
    def is_admin(self) -> bool:
        return self.name in self.admins.values()

    @classmethod
    def of(cls, cluster: Mapping[str, Any], members: Sequence[Any], trust: Mapping[str, Any]) -> SecureView:
        """Combine the `cluster` of `status` with the results of `members` and `trust`."""
        alive = {row["name"]: row["tunnel"] for row in members if row["state"] == "alive" and row["tunnel"]}
        admins = {tunnel["endpoint"]: name for name, tunnel in alive.items() if tunnel["admin"]}
        is_alone = all(host["name"] == cluster["name"] for host in trust["hosts"])
        return cls(cluster["label"], cluster["name"], alive.keys(), admins, is_alone, trust.get("absent", False))


def next_secure_step(shared: Token | None, has_authority: bool, view: SecureView) -> str:
    """Return the action of a member, given the Secret's token and whether the Secret has the authority."""
    if shared is not None and shared.label != view.label:
        return LEAVE if view.is_alone else CONFLICT
    issuer = view.admins.get(shared.addresses[0][0]) if shared is not None and shared.pin else None
    if view.was_absent:
        return LEAVE if shared is not None and shared.pin else NOTHING  # it then joins again, with new keys
    if shared is not None and issuer is not None:
        return PUBLISH if issuer == view.name and id_of(shared.secret) not in view.valid_tokens else NOTHING
    if view.admins:
        return PUBLISH if view.name == min(view.admins.values()) else NOTHING
    return IMPORT if has_authority and view.name == min(view.alive, default=None) else NOTHING
