"""Decides how the agent of a secure cluster's member keeps a usable token in the Secret.

A token admits hosts only at the *admin* that has issued it. So the Secret also has the cluster's *authority*, with
which another node becomes an admin when that one is gone.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from appswitch.cluster.token import Token
from appswitch.features.secure.trust.issued_tokens import id_of


class Step(Enum):
    """What an agent does next, in any kind of cluster."""

    NOTHING = auto()
    CREATE = auto()  # create a cluster
    JOIN = auto()  # join with the Secret's token
    LEAVE = auto()  # leave this switch's cluster, in order to join again
    PUBLISH = auto()  # write a token into the Secret
    IMPORT = auto()  # become an admin, with the Secret's authority
    CONFLICT = auto()  # report that an operator must choose between two clusters


class JoinState(Enum):
    """How a member of a secure cluster stands to the Secret. Each step leads towards USABLE:

    state          who acts                               step      next state
    OTHER_CLUSTER  a host that is alone in its cluster    LEAVE     it joins with the Secret's token
    REMOVED        this host, once there is a token       LEAVE     it joins with that token, and new keys
    NO_ADMIN       the first live member, by name         IMPORT    NO_ISSUER
    NO_ISSUER      the first live admin, by name          PUBLISH   USABLE
    INVALID        this host                              PUBLISH   USABLE
    """

    OTHER_CLUSTER = auto()  # the token is another cluster's
    REMOVED = auto()  # this host was removed for its absence
    NO_ADMIN = auto()  # no admin is alive
    NO_ISSUER = auto()  # an admin is alive, but the Secret has no token of a live one
    INVALID = auto()  # this host has issued the token, and does not accept it any more
    USABLE = auto()  # a live admin has issued the token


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


def join_state(shared: Token | None, view: SecureView) -> JoinState:
    """Return the state of a member, given the Secret's token."""
    if shared is not None and shared.label != view.label:
        return JoinState.OTHER_CLUSTER
    if view.was_absent:
        return JoinState.REMOVED
    if shared is not None and shared.pin and (issuer := view.admins.get(shared.addresses[0][0])) is not None:
        is_invalid = issuer == view.name and id_of(shared.secret) not in view.valid_tokens
        return JoinState.INVALID if is_invalid else JoinState.USABLE
    return JoinState.NO_ISSUER if view.admins else JoinState.NO_ADMIN


def next_secure_step(shared: Token | None, has_authority: bool, view: SecureView) -> Step:
    """Return the action of a member, given the Secret's token and whether the Secret has the authority."""
    match join_state(shared, view):
        case JoinState.OTHER_CLUSTER:
            return Step.LEAVE if view.is_alone else Step.CONFLICT
        case JoinState.REMOVED if shared is not None and shared.pin:
            return Step.LEAVE
        case JoinState.NO_ADMIN if has_authority and view.name == min(view.alive, default=None):
            return Step.IMPORT
        case JoinState.NO_ISSUER if view.name == min(view.admins.values()):
            return Step.PUBLISH
        case JoinState.INVALID:
            return Step.PUBLISH
        case _:
            return Step.NOTHING
