"""Getting into a cluster: what may fail of it, in sentences that tell what to do."""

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

#: Seconds for a join that somebody waits for.
JOIN = 8.0
#: Seconds between attempts to reach former members: while this host is alone, and at most once it is not.
RETRY_INTERVAL, MAX_RETRY_INTERVAL = 5.0, 60.0
#: Seconds after which a host that is not alone gives up on the rest.
RECONNECT_TIMEOUT = 24 * 3600.0


class Failure(Exception):
    """The cluster cannot be joined; one sentence."""


class Unreachable(Failure):
    """No member has answered."""


async def join(node: Node, seeds: list[tuple[str, int]], name: str, timeout: float = JOIN) -> bool:
    """Get into the cluster by one of these; False when this host is the only one of them. Failure says why not.

    `name`: this host's.
    """
    own = (node.local.address, node.local.port)
    others = [seed for seed in seeds if seed != own]
    if not others:
        return False  # our own token: we are the first
    where = " or ".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in others)
    try:
        async with asyncio.timeout(timeout):
            answered = await node.join(others)
    except NameTaken as taken:
        raise Failure(
            f"the name {name} is taken by the host at {taken.address}: choose another with --node-name"
        ) from None
    except TooLarge as refused:
        raise Failure(f"this host cannot join: {refused.reason}") from None
    except GossipRefused as refused:
        raise Failure(
            f"the cluster rejected this host: {refused.reason}; print a new token there with `appswitch token`"
        ) from None
    except TimeoutError:
        answered = not is_alone(node)  # a silent seed outlasts the timeout, even if the others have answered
    if not answered:
        raise Unreachable(
            f"no member of the cluster can be reached at {where}: check that a switch is up there, and that the "
            "firewall allows TCP and UDP to that port; a cluster that has become secure needs a new token"
        )
    return True


def is_alone(node: Node) -> bool:
    return not any(member.reachable and member.name != node.local.name for member in node.members())


async def reconnect(node: Node, seeds: list[tuple[str, int]], attempted: Callable[[], None]) -> None:
    """Contact former members until gossip knows them all. Stopping at the first could leave the cluster in parts."""
    interval, deadline = RETRY_INTERVAL, time.monotonic() + RECONNECT_TIMEOUT
    while is_alone(node) or time.monotonic() < deadline:
        known = [node.local] if is_alone(node) else node.members()
        seeds = list(set(seeds) - {(member.address, member.port) for member in known})
        if not seeds:
            return
        random.shuffle(seeds)  # only some are tried at a time, and silent ones use up the timeout
        try:
            async with asyncio.timeout(JOIN):
                await node.join(seeds)
        except (GossipRefused, TimeoutError) as error:
            if is_alone(node):
                log.warning("cannot rejoin the cluster: %s", str(error) or "no member answers")
        attempted()
        await asyncio.sleep(interval)
        interval = RETRY_INTERVAL if is_alone(node) else min(2 * interval, MAX_RETRY_INTERVAL)


@contextlib.contextmanager
def listening(port: int, user: str) -> Iterator[None]:
    """Failure in the place of an OSError; `user`: who may have the port already, and what to do."""
    try:
        yield
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise Failure(f"the gossip cannot use port {port}: {error.strerror}") from None
        raise Failure(f"port {port} is in use, by {user}") from None
