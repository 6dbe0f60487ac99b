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
#: Seconds between two checks when all is well, and at first after a failure.
CHECK_INTERVAL, RETRY_INTERVAL = 60.0, 2.0


def next_step(shared: Token | None, own: Token | None, alive: Collection[str]) -> str:
    """`shared`: the Secret's token. `own`: this switch's. `alive`: its cluster's live members' addresses. Pure."""
    if own is None:
        return CREATE if shared is None else JOIN
    if shared is None:
        return PUBLISH
    if shared.label != own.label:
        return LEAVE if len(alive) <= 1 else CONFLICT
    usable = shared.secret == own.secret and any(address in alive for address, _ in shared.addresses)
    return NOTHING if usable else PUBLISH


class Joiner:
    """`secret`: NAMESPACE/NAME. `node` has this node's name and address, as in a `join` request."""

    def __init__(self, api: Api, secret: str, run_dir: RunDir, node: dict[str, str | None]) -> None:
        self._api, self._secret, self._run_dir, self._node = api, secret, run_dir, node

    def run(self) -> None:
        from appswitch.kubernetes.api import ApiError  # here, so that `next_step` needs no client library

        backoff = RETRY_INTERVAL
        while True:
            try:
                if self._step() == NOTHING:
                    backoff = RETRY_INTERVAL
                    time.sleep(CHECK_INTERVAL * random.uniform(0.5, 1.5))
            except (ApiError, SwitchError, tokens.TokenError) as error:
                if getattr(error, "status", 0) != HTTPStatus.CONFLICT:  # another node was first
                    log.warning("cannot join the switches by the Secret %s, retrying: %s", self._secret, error)
                    time.sleep(backoff)
                    backoff = min(2 * backoff, CHECK_INTERVAL)

    def _step(self) -> str:
        shared, version = self._api.read_token(self._secret)
        own, alive = "", []
        if self._ask(GetStatus()).get("cluster"):
            own = self._ask(GetToken())
            alive = [member["address"] for member in self._ask(ListMembers()) if member["state"] == "alive"]
            if not alive:
                raise SwitchError("the switch has not listed its cluster's members yet")
        step = next_step(tokens.decode(shared) if shared else None, tokens.decode(own) if own else None, alive)
        if step in (CREATE, JOIN):
            joined = self._ask(JoinCluster(cluster=self._node | {"token": shared or None}))
            log.info("this node is %s in the cluster %s", joined["name"], joined["label"])
        elif step == LEAVE:
            self._ask(LeaveCluster())
        elif step == PUBLISH:
            self._api.write_token(self._secret, own, version)
            return NOTHING
        elif step == CONFLICT:
            raise SwitchError(
                "this switch is in another cluster: put that cluster's token into the Secret, or run `appswitch leave`"
            )
        return step

    def _ask(self, request: ControlRequest) -> Any:
        return client.request(self._run_dir, request).get("result")
