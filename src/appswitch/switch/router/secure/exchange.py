"""Keeps the members' ledgers equal, over mutual TLS. It works while the tunnel does not.

The author of a statement sends it to every member. Besides, each host compares its ledger with a random one's.

    client: digest, its news        server: its ids, if the digests then differ
    client: what the server lacks, the ids that it wants        server: those
    client: the cluster's keys      server: the same, once it has saved and applied everything

The keys come last. By then both sides know every removal that either knew.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence

from appswitch.cluster.ring import Ring
from appswitch.switch.router.secure import tls
from appswitch.switch.router.secure.identity import Identity
from appswitch.trust.certificates import Host
from appswitch.trust.ledger import ENFORCED, presented
from appswitch.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds for one member.
TIMEOUT = 4.0
_AT_ONCE = 128


class Exchange:
    """`apply` puts a changed ledger into effect, and returns why it is not saved, if it is not."""

    def __init__(
        self,
        identity: Identity,
        endpoints: tls.Endpoints,
        apply: Callable[[], Awaitable[str | None]],
        ring: Callable[[], Ring],
        heard_ring: Callable[[Ring], None],
    ) -> None:
        self._identity, self._ledger, self._endpoints = identity, identity.ledger, endpoints
        self._apply, self._ring, self._heard_ring = apply, ring, heard_ring
        self._slots = asyncio.Semaphore(_AT_ONCE)

    async def with_all(self, news: Sequence[bytes] = (), reached: set[str] | None = None) -> dict[str, str]:
        """Returns why, for each member that has not confirmed. `reached` gets the names of the others as they do."""

        async def one(host: Host) -> tuple[str, str | None]:
            problem = await self.with_one(host, news)
            if problem is None and reached is not None:
                reached.add(host.name)
            return host.name, problem

        results = await asyncio.gather(*map(one, self._identity.peers))
        return {name: problem for name, problem in results if problem is not None}

    async def with_one(self, host: Host, news: Sequence[bytes] = ()) -> str | None:
        """Returns why it has failed, if it has."""
        try:
            async with self._slots, asyncio.timeout(TIMEOUT), self._endpoints.connect(host) as link:
                await self._as_client(link, host, news)
        except Untrusted as error:
            return str(error)
        except tls.ERRORS:
            return "it does not answer"
        return None

    async def _as_client(self, link: tls.Link, host: Host, news: Sequence[bytes]) -> None:
        ledger = self._ledger
        statements = [*ledger.about(self._identity.host.key), *news]
        reply = await link.ask({"op": "sync", "digest": ledger.digest, "statements": statements})
        await self._merge(reply)
        self._require_members(host)
        theirs = set(tls.byte_strings(reply, "ids")) if "ids" in reply else set(ledger.statements)
        lacking = self._of(ledger.statements.keys() - theirs)
        await self._merge(await link.ask({"statements": lacking, "want": [*theirs - ledger.statements.keys()]}))
        self._require_members(host)
        self._take_ring(await link.ask(self._own_ring()))

    async def serve(self, link: tls.Link, message: tls.Message) -> None:
        ledger = self._ledger
        host = ledger.authority.host(link.certificate)
        await self._merge(message, presented(host.der))
        if not (ledger.is_member(host.key) and self._identity.is_member):  # tell it why, and no more
            rival = [one for one in ledger.members.values() if one.name.lower() == host.name.lower()]
            about = (ledger.about(one.key) for one in (host, self._identity.host, *rival))
            await link.send({"statements": [statement for statements in about for statement in statements]})
            return
        await link.send({} if message.get("digest") == ledger.digest else {"ids": list(ledger.statements)})
        message = await link.receive()
        await self._merge(message)
        self._require_members(host)
        await link.send({"statements": self._of(set(tls.byte_strings(message, "want")))})
        message = await link.receive()
        self._require_members(host)
        self._take_ring(message)
        if problem := await self._apply():
            raise Untrusted(problem)
        await link.send(self._own_ring())

    def _of(self, ids: Iterable[bytes]) -> list[bytes]:
        return [statement for id_ in ids if (statement := self._ledger.statements.get(id_))]

    async def _merge(self, message: tls.Message, *more: bytes) -> None:
        changed, refused = self._ledger.merge([*more, *tls.byte_strings(message, "statements")])
        if refused:
            log.warning("rejected %d statements that their authors have not signed", refused)
        if changed:
            await self._apply()

    def _require_members(self, host: Host) -> None:
        if not (self._ledger.is_member(host.key) and self._identity.is_member):
            raise Untrusted("one of the two hosts was removed")

    def _own_ring(self) -> tls.Message:
        return {"ring": self._ring().document()} if self._ledger.stage == ENFORCED else {}

    def _take_ring(self, message: tls.Message) -> None:
        if "ring" in message:
            try:
                self._heard_ring(Ring.of(message["ring"]))
            except ValueError:
                raise Untrusted("its keys are malformed") from None
