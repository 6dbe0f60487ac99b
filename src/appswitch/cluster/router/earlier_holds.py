"""Asks a few members for the *holds* (`model.holds`) that began before this host joined or restarted.

A name or an address that may be a real server's is accepted only from the host on which its program has ended.
Otherwise any member could block it on behalf of an owner.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgpack

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.gossip.sockets import STREAM_ERRORS
from appswitch.cluster.router.members import Members
from appswitch.model import holds
from appswitch.model.holds import Hold, HoldRules
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

QUESTION = b'{"holds": 1}'
#: The number of members that are asked, and the seconds that each may take.
_MAX_ASKED = 4
_TIMEOUT = 3.0
#: Seconds by which the answers may delay a join.
_START_DELAY = 0.5
#: The number of holds in an answer. It has the latest.
_MAX_ANSWERED = 4096


def answer(table: Table) -> bytes:
    """Return the answer to `QUESTION`: the rows of the holds, each with the seconds that remain in place of its end."""
    now = time.monotonic()
    latest = table.holds.all()[-_MAX_ANSWERED:]
    return bytes(msgpack.packb([hold._replace(until=hold.until - now).row() for hold in latest]))


def accepted(reply: bytes, author: str, rules: HoldRules, now: float) -> list[Hold]:
    """Return the holds to take from the answer of the host `author`. Whatever is malformed is left out."""
    try:
        rows = msgpack.unpackb(reply)
    except ValueError:
        return []
    result = []
    for row in rows[:_MAX_ANSWERED] if isinstance(rows, list) else ():
        if (hold := Hold.parse(row)) is None:
            continue
        host = hold.claim.host or author
        claim = replace(hold.claim, host="" if host == rules.own_name else host)
        container = hold.container and hold.container._replace(host=claim.host)
        hold = hold._replace(claim=claim, until=now + min(hold.until, holds.HOLD_TIME), container=container)
        result.append(rules._replace(is_secure=rules.is_secure and hold.is_secure and host == author).revised(hold))
    return list(filter(None, result))


class EarlierHolds:
    def __init__(self, table: Table, members: Members) -> None:
        self._table = table
        self._members = members
        self._has_new_member = asyncio.Event()
        self._is_done = asyncio.Event()

    async def begin(self, spawn: Callable[[Coroutine[Any, Any, object]], None]) -> None:
        """Ask as soon as another member is known. If one is already, wait briefly for the answers."""
        spawn(self._fetch())
        if self._members.others():
            with suppress(TimeoutError):
                async with asyncio.timeout(_START_DELAY):
                    await self._is_done.wait()

    def on_member_change(self) -> None:
        self._has_new_member.set()

    async def _fetch(self) -> None:
        while not self._members.others():
            self._has_new_member.clear()
            await self._has_new_member.wait()
        others = self._members.others()
        await asyncio.gather(*map(self._ask, random.sample(others, min(len(others), _MAX_ASKED))))
        self._is_done.set()

    async def _ask(self, member: Member) -> None:
        reply = b""
        with suppress(*STREAM_ERRORS):
            async with asyncio.timeout(_TIMEOUT):
                reply = await self._members.node.queries.ask((member.address, member.port), QUESTION, lambda: None)
        try:
            if (rules := self._table.holds.rules()) is not None:
                self._table.holds.add(accepted(reply, member.name, rules, time.monotonic()))
        except OSError as error:
            log.error("cannot write the names of programs that have ended (%s): free some space", error.strerror)
