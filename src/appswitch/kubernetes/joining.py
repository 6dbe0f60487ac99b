"""Joins the nodes' switches into one cluster. The first agent creates it, and shares its token through a Secret."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Collection
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from appswitch.cluster import token as tokens
from appswitch.cluster.token import Token
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest, GetStatus, GetToken, JoinCluster, LeaveCluster, ListMembers

if TYPE_CHECKING:
    from appswitch.kubernetes.api import Api

log = logging.getLogger("appswitch.agent")

NOTHING, CREATE, JOIN, LEAVE, PUBLISH, CONFLICT = "nothing", "create", "join", "leave", "publish", "conflict"
#: Seconds between two checks while all is well, and the initial delay after a failure.
CHECK_INTERVAL, RETRY_INTERVAL = 60.0, 2.0


def next_step(shared: Token | None, own: Token | None, alive: Collection[str]) -> str:
    """Return the action that brings this switch into the cluster of the Secret.

    `shared` is the Secret's token and `own` is this switch's. `alive` has the addresses of its cluster's live members.
    """
    if own is None:
        return CREATE if shared is None else JOIN
    if shared is None:
        return PUBLISH
    if shared.label != own.label:  # they are tokens of different clusters
        return LEAVE if len(alive) <= 1 else CONFLICT
    usable = shared.secret == own.secret and any(address in alive for address, _ in shared.addresses)
    return NOTHING if usable else PUBLISH


class Joiner:
    """Keeps this switch in the cluster whose token is in the Secret `secret` (NAMESPACE/NAME)."""

    def __init__(self, api: Api, secret: str, run_dir: RunDir, node: dict[str, str | None]) -> None:
        self._api, self._secret, self._run_dir = api, secret, run_dir
        self._node = node  # this node's name and address, as in a `join` request

    def run(self) -> None:
        from appswitch.kubernetes.api import ApiServerError  # imported late: `next_step` must work without the library

        backoff = RETRY_INTERVAL
        while True:
            try:
                if self._step() == NOTHING:
                    backoff = RETRY_INTERVAL
                    time.sleep(CHECK_INTERVAL * random.uniform(0.5, 1.5))
            except (ApiServerError, SwitchError, tokens.TokenError) as error:
                if getattr(error, "status", 0) != HTTPStatus.CONFLICT:  # a conflict means that another node was first
                    log.warning("cannot join the switches by the Secret %s, retrying: %s", self._secret, error)
                    time.sleep(backoff)
                    backoff = min(2 * backoff, CHECK_INTERVAL)

    def _step(self) -> str:
        """Perform the next action and return it. NOTHING means that no further action is needed."""
        shared, version = self._api.read_token(self._secret)
        own, alive = "", []
        if self._request(GetStatus()).get("cluster"):
            own = self._request(GetToken())
            alive = [member["address"] for member in self._request(ListMembers()) if member["state"] == "alive"]
            if not alive:
                raise SwitchError("the switch has not listed its cluster's members yet")
        step = next_step(tokens.decode(shared) if shared else None, tokens.decode(own) if own else None, alive)
        if step in (CREATE, JOIN):
            joined = self._request(JoinCluster(cluster=self._node | {"token": shared or None}))
            log.info("this node is %s in the cluster %s", joined["name"], joined["label"])
        elif step == LEAVE:
            self._request(LeaveCluster())
        elif step == PUBLISH:
            self._api.write_token(self._secret, own, version)
            return NOTHING
        elif step == CONFLICT:
            raise SwitchError(
                "this switch is in another cluster: put that cluster's token into the Secret, or run `appswitch leave`"
            )
        return step

    def _request(self, request: ControlRequest) -> Any:
        return client.request(self._run_dir, request).get("result")
