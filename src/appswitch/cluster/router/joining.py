"""Joins and rejoins the cluster through *seeds* (members' addresses), at startup and for `appswitch join`.

A join is complete only when the cluster's policy is in force on this host, which `PolicyGate` awaits.
"""

import asyncio
import contextlib
import errno
import logging
import random
import time
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any

from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.refused import GossipRefused, JoinDeclined, NameTaken, TooLarge
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Address, Membership
from appswitch.cluster.router.policy_gate import PolicyGate
from appswitch.cluster.router.replication import Replication
from appswitch.model.cluster import host_release
from appswitch.model.secure import tunnel

log = logging.getLogger("appswitch.router")

#: Seconds for one attempt to join.
JOIN_TIMEOUT = 8.0
#: Seconds for a second attempt through the tunnel. WireGuard repeats a lost handshake after 5 s.
_TUNNEL_RETRY_TIMEOUT = 6.0
#: Seconds between attempts to reach former members, while this host is alone.
RETRY_INTERVAL = 5.0
#: The limit of the backoff afterwards, in seconds.
MAX_RETRY_INTERVAL = 60.0
#: Seconds after which a host that has found some members stops looking for the rest.
RECONNECT_TIMEOUT = 24 * 3600.0


class JoinError(Exception):
    """This host cannot join the cluster. The message is shown to the user."""


class Unreachable(JoinError):
    """No member has answered."""


@dataclass(eq=False, repr=False)
class ClusterJoiner:
    _settings: Membership
    _members: Members
    _network: ClusterNetwork
    _replication: Replication
    _gate: PolicyGate
    _spawn: Callable[[Coroutine[Any, Any, object]], None]  # runs a coroutine in the background
    seeds: list[Address]

    def is_isolated(self) -> bool:
        """Return whether this host knows of other members but reaches none."""
        return bool(self.seeds) and not self._members.others()

    async def join(self, seeds: list[Address], *, rejoin: bool) -> None:
        """Join and await the policy, or raise JoinError. With `rejoin`, retry silent seeds in the background."""
        started_at = asyncio.get_running_loop().time()
        silent_address = None
        in_tunnel = self._network.gossip_address() is not None
        # The token's address comes first. If all hosts have moved, it is the only one that is still right.
        if seeds and not await self._network.find_members_at(seeds[0]):
            silent_address, _port = seeds[0]
        seeds = self._network.seeds(seeds)
        try:
            if await self._contact(seeds, retry=in_tunnel and not rejoin and not silent_address):
                self._replication.announce()
                others = {member.name for member in self._members.others()}
                refused = {name: number for name, number in self._replication.incompatible.items() if name in others}
                if refused and not rejoin:
                    raise JoinError(f"this host cannot join, because {'; '.join(host_release.refusals(refused))}")
                if refused and refused.keys() == others:
                    return  # the gate stays closed until a compatible member answers
                if (problem := await self._gate.require(started_at)) is not None:
                    raise JoinError(f"a member must enforce the cluster's policy, but this host {problem}")
        except Unreachable:
            if not rejoin and in_tunnel:
                port = tunnel.port_beside(self._settings.gossip_port)
                if silent_address:
                    raise JoinError(
                        f"no member answers, not even at the token's address {silent_address}, TCP port {port}: create "
                        "a new token if that address has changed, or else check the switch and the firewall there"
                    ) from None
                raise JoinError(
                    f"no member answers through the tunnel: allow UDP to port {port} of the hosts, and all input on "
                    f"{tunnel.DEVICES}, then repeat this"
                ) from None
            if not rejoin:
                raise
            if new_seeds := [seed for seed in seeds if seed not in self.seeds]:
                self.seeds = [*self.seeds, *new_seeds]
                self._spawn(reconnect(self._members.node, new_seeds, self._replication.announce))

    async def _contact(self, seeds: list[Address], *, retry: bool) -> bool:
        """Try the seeds, twice with `retry`. Return False if this host is the only seed."""
        try:
            return await join(self._members.node, seeds, self._settings.name)
        except Unreachable:
            if not retry:
                raise
        return await join(self._members.node, seeds, self._settings.name, _TUNNEL_RETRY_TIMEOUT)

    async def reconnect(self) -> None:
        """Contact the members that this host knew before its restart, until gossip has found them all."""

        def on_attempt() -> None:
            self._members.lists_absent = True
            self._gate.seeds_tried()
            self._replication.announce()

        if self._settings.seeds:  # the first is that of any token in the settings
            self._spawn(self._network.find_members_at(self._settings.seeds[0]))
        await reconnect(self._members.node, self.seeds, on_attempt)
        self._gate.seeds_tried()


async def join(node: Node, seeds: list[Address], name: str, timeout: float = JOIN_TIMEOUT) -> bool:
    """Join through any seed as the host `name`, or raise JoinError. Return False if this host is the only seed."""
    own_address = (node.local.address, node.local.port)
    others = [seed for seed in seeds if seed != own_address]
    if not others:
        return False  # the token is this host's own, so it is the first member
    addresses = " or ".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in others)
    try:
        async with asyncio.timeout(timeout):
            answered = await node.join(others)
    except NameTaken as taken:
        raise JoinError(
            f"the name {name} is taken by the host at {taken.address}: choose another with --node-name"
        ) from None
    except (TooLarge, JoinDeclined) as refused:
        raise JoinError(f"this host cannot join: {refused}") from None
    except GossipRefused as refused:
        raise JoinError(
            f"the cluster rejected this host: {refused}; print a new token there with `appswitch token`"
        ) from None
    except TimeoutError:
        answered = not is_alone(node)  # a silent seed uses up the timeout, even if others have answered
    if not answered:
        raise Unreachable(
            f"no member of the cluster can be reached at {addresses}: check that a switch is up there, and that the "
            "firewall allows TCP and UDP to that port; a cluster that has become secure needs a new token"
        )
    return True


def is_alone(node: Node) -> bool:
    """Return whether gossip sees no other live member."""
    return not any(member.reachable and member.name != node.local.name for member in node.members())


async def reconnect(node: Node, seeds: list[Address], on_attempt: Callable[[], None]) -> None:
    """Contact former members until gossip knows them all. Stopping at the first could leave the cluster split."""
    interval = RETRY_INTERVAL
    deadline = time.monotonic() + RECONNECT_TIMEOUT
    while is_alone(node) or time.monotonic() < deadline:
        known = [node.local] if is_alone(node) else node.members()
        seeds = list(set(seeds) - {(member.address, member.port) for member in known})
        if not seeds:
            return
        random.shuffle(seeds)  # only some are tried at a time, and silent ones use up the timeout
        try:
            async with asyncio.timeout(JOIN_TIMEOUT):
                await node.join(seeds)
        except (GossipRefused, TimeoutError) as error:
            if is_alone(node):
                log.warning("cannot rejoin the cluster: %s", str(error) or "no member answers")
        on_attempt()
        await asyncio.sleep(interval)
        interval = RETRY_INTERVAL if is_alone(node) else min(2 * interval, MAX_RETRY_INTERVAL)


@contextlib.contextmanager
def explain_bind_errors(port: int, hint: str) -> Iterator[None]:
    """Convert an OSError from binding `port` to JoinError. `hint` says what may be using the port, and what to do."""
    try:
        yield
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise JoinError(f"the gossip cannot use port {port}: {error.strerror}") from None
        raise JoinError(f"port {port} is in use, by {hint}") from None
