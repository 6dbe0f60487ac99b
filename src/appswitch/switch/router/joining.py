"""Joins and rejoins the gossip cluster through *seeds* (members' addresses), and explains failures to the user."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import random
import time
from collections.abc import Callable, Iterator

from appswitch.gossip.node import Node
from appswitch.gossip.refused import GossipRefused, NameTaken, TooLarge

log = logging.getLogger("appswitch.router")

#: Seconds for one attempt to join.
JOIN_TIMEOUT = 8.0
#: Seconds between attempts to reach former members: while this host is alone, and the limit of the backoff afterwards.
RETRY_INTERVAL, MAX_RETRY_INTERVAL = 5.0, 60.0
#: Seconds after which a host that has found some members stops looking for the rest.
RECONNECT_TIMEOUT = 24 * 3600.0


class JoinError(Exception):
    """This host cannot join the cluster. The message is shown to the user."""


class Unreachable(JoinError):
    """No member has answered."""


async def join(node: Node, seeds: list[tuple[str, int]], name: str, timeout: float = JOIN_TIMEOUT) -> bool:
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
    except TooLarge as refused:
        raise JoinError(f"this host cannot join: {refused.reason}") from None
    except GossipRefused as refused:
        raise JoinError(
            f"the cluster rejected this host: {refused.reason}; print a new token there with `appswitch token`"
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


async def reconnect(node: Node, seeds: list[tuple[str, int]], on_attempt: Callable[[], None]) -> None:
    """Contact former members until gossip knows them all. Stopping at the first could leave the cluster split."""
    interval, deadline = RETRY_INTERVAL, time.monotonic() + RECONNECT_TIMEOUT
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
