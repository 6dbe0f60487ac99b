"""Joins the nodes' switches into one cluster. The first agent creates it, and shares its token through a Secret.

In a secure cluster, a token admits hosts only at the *admin* that has issued it. So the Secret also has the cluster's
*authority*, with which another node becomes an admin when the issuer is gone.

`next_step` and `next_secure_step` decide what an agent does next, and `Joiner` does it.
"""

import logging
import random
import time
from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from http import HTTPStatus
from typing import Any, NamedTuple

from appswitch.cluster import token as tokens
from appswitch.cluster.token import Token
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import (
    ControlRequest,
    GetStatus,
    GetToken,
    GetTrustStatus,
    JoinCluster,
    LeaveCluster,
    ListMembers,
    ManageTrust,
)
from appswitch.features.kubernetes.retry import RetryDelays
from appswitch.features.secure.trust.issued_tokens import id_of
lazy from appswitch.features.kubernetes.api import Api, ApiServerError

log = logging.getLogger("appswitch.agent")

#: Seconds between two checks while all is well.
CHECK_INTERVAL = 60.0
#: Seconds for the list of members to show a new admin.
_SETTLE_TIME = 2.0
#: Seconds for which a secure cluster's token is valid, and after which an absent node is removed from that cluster.
_TOKEN_TTL, _ABSENCE = 365 * 86400.0, 600


class Step(Enum):
    """What an agent does next, in any kind of cluster."""

    NOTHING = auto()
    CREATE = auto()  # create a cluster
    JOIN = auto()  # join with the Secret's token
    LEAVE = auto()  # leave this switch's cluster, in order to join again
    PUBLISH = auto()  # write a token into the Secret
    IMPORT = auto()  # become an admin, with the Secret's authority
    CONFLICT = auto()  # report that an operator must choose between two clusters


class _JoinState(Enum):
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


def _join_state(shared: Token | None, view: SecureView) -> _JoinState:
    """Return the state of a member, given the Secret's token."""
    if shared is not None and shared.label != view.label:
        return _JoinState.OTHER_CLUSTER
    if view.was_absent:
        return _JoinState.REMOVED
    if shared is not None and shared.pin:
        issuers_address, _port = shared.addresses[0]
        if (issuer := view.admins.get(issuers_address)) is not None:
            is_invalid = issuer == view.name and id_of(shared.secret) not in view.valid_tokens
            return _JoinState.INVALID if is_invalid else _JoinState.USABLE
    return _JoinState.NO_ISSUER if view.admins else _JoinState.NO_ADMIN


def next_secure_step(shared: Token | None, has_authority: bool, view: SecureView) -> Step:
    """Return the action of a member, given the Secret's token and whether the Secret has the authority."""
    match _join_state(shared, view):
        case _JoinState.OTHER_CLUSTER:
            return Step.LEAVE if view.is_alone else Step.CONFLICT
        case _JoinState.REMOVED if shared is not None and shared.pin:
            return Step.LEAVE
        case _JoinState.NO_ADMIN if has_authority and view.name == min(view.alive, default=None):
            return Step.IMPORT
        case _JoinState.NO_ISSUER if view.name == min(view.admins.values()):
            return Step.PUBLISH
        case _JoinState.INVALID:
            return Step.PUBLISH
        case _:
            return Step.NOTHING


def next_step(shared: Token | None, own: Token | None, alive: Collection[str]) -> Step:
    """Return the action that brings this switch into the cluster of the Secret.

    `shared` is the Secret's token and `own` is this switch's. `alive` has the addresses of its cluster's live members.
    """
    if own is None:
        return Step.CREATE if shared is None else Step.JOIN
    if shared is None:
        return Step.PUBLISH
    if shared.label != own.label:  # they are tokens of different clusters
        return Step.LEAVE if len(alive) <= 1 else Step.CONFLICT
    usable = shared.secret == own.secret and any(address in alive for address, _ in shared.addresses)
    return Step.NOTHING if usable else Step.PUBLISH


class Joiner:
    """Keeps this switch in the cluster whose token is in the Secret `secret` (NAMESPACE/NAME).

    `settings` are those of a `join` request. If their `secure` is true, it accepts only a secure cluster. Without that
    key, it creates a secure cluster, and accepts an existing one of either kind.
    """

    def __init__(self, api: Api, secret: str, run_dir: RunDir, settings: Mapping[str, str | None]) -> None:
        self._api, self._secret, self._run_dir, self._settings = api, secret, run_dir, settings
        self._insists_on_secure = settings.get("secure") == "true"
        #: Whether this node should be in a secure cluster. By default that holds until an unencrypted one is found.
        self._wants_secure = settings.get("secure") != "false"
        self._issued = ""  # the last token of a secure cluster that this agent has created
        self._is_secure = False
        self._failure = "it has not joined yet"

    @property
    def problem(self) -> str:
        """Why traffic between nodes is not encrypted although it should be, or ""."""
        return (
            f"this node is in no secure cluster: {self._failure}" if self._wants_secure and not self._is_secure else ""
        )

    def run(self) -> None:

        delays = RetryDelays()
        while True:
            try:
                if self._step() is Step.NOTHING:
                    time.sleep(CHECK_INTERVAL * random.uniform(0.5, 1.5))
            except (ApiServerError, SwitchError, tokens.TokenError) as error:
                if getattr(error, "status", 0) != HTTPStatus.CONFLICT:  # a conflict means that another node was first
                    log.warning("cannot join the switches by the Secret %s, retrying: %s", self._secret, error)
                    self._failure, retry_after = str(error), getattr(error, "retry_after", 0)
                    time.sleep(delays.after_failure(time.monotonic(), random.random(), retry_after))

    def _step(self) -> Step:
        """Perform the next action and return it. NOTHING means that no further action is needed."""
        texts, version = self._api.read_secret(self._secret)
        shared = tokens.decode(texts["token"]) if texts.get("token") else None
        cluster, view, own = self._request(GetStatus()).get("cluster"), None, ""
        if not cluster:
            step = next_step(shared, None, ())
        elif cluster.get("secure"):
            view = self._secure_view(cluster)
            step = next_secure_step(shared, bool(texts.get("authority")), view)
        else:
            own = self._request(GetToken())
            alive = [member["address"] for member in self._request(ListMembers()) if member["state"] == "alive"]
            if not alive:
                raise SwitchError("the switch has not listed its cluster's members yet")
            step = next_step(shared, tokens.decode(own), alive)
        self._is_secure = view is not None and view.name in view.alive and step not in (Step.LEAVE, Step.CONFLICT)
        if "secure" not in self._settings:
            self._wants_secure = not own and (view is not None or shared is None or bool(shared.pin))
        if own and self._insists_on_secure and step is not Step.LEAVE:
            raise SwitchError("its cluster is not secure: convert it with `appswitch trust init` and `trust enforce`")
        if step in (Step.CREATE, Step.JOIN):
            joined = self._request(JoinCluster(cluster={**self._settings, "token": texts.get("token") or None}))
            log.info("this node is %s in the cluster %s", joined["name"], joined["label"])
        elif step is Step.LEAVE:
            self._request(LeaveCluster(force=view is not None))
        elif step is Step.IMPORT:
            self._request(ManageTrust(action="import", pem=texts["authority"]))
            log.info("this node is an admin now, because no other is alive")
            time.sleep(_SETTLE_TIME)
        elif step is Step.PUBLISH:
            self._api.write_secret(self._secret, self._credentials(view, texts) if view else {"token": own}, version)
            return Step.NOTHING
        elif step is Step.CONFLICT:
            raise SwitchError(
                "this switch is in another cluster: put that cluster's token into the Secret, or run `appswitch leave`"
            )
        return step

    def _secure_view(self, cluster: Mapping[str, Any]) -> SecureView:
        view = SecureView.of(cluster, self._request(ListMembers()), self._request(GetTrustStatus()))
        if view.was_absent:
            return view
        if view.name not in view.alive or (view.is_alone and not view.is_admin):
            self._is_secure = False
            raise SwitchError("the switch does not list itself as a member: see `appswitch trust`")
        issued = self._request(ManageTrust(action="tokens")) if view.is_admin else ()
        return view._replace(valid_tokens={row["id"] for row in issued if row["state"] == "valid"})

    def _credentials(self, view: SecureView, texts: Mapping[str, str]) -> dict[str, str]:
        """Return what this admin puts into the Secret, which now has `texts`."""
        if not self._issued or id_of(tokens.decode(self._issued).secret) not in view.valid_tokens:
            self._issued = self._request(ManageTrust(action="token", ttl=_TOKEN_TTL, absence=_ABSENCE))
        # The authority of a cluster that an operator has made, or has taken out of the Secret, stays on its hosts.
        is_new = self._wants_secure and view.is_alone and not texts.get("token")
        exported = (
            {"authority": self._request(ManageTrust(action="export"))} if is_new or texts.get("authority") else {}
        )
        return {"token": self._issued} | exported

    def _request(self, request: ControlRequest) -> Any:
        return client.request(self._run_dir, request).get("result")
