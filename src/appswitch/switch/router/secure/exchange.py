"""Synchronizes the ledger, the signed statements about who is a member, between the hosts of a secure cluster.

It uses mutual TLS, so it works while the tunnel is down. The author of a statement sends it to every member. In
addition, each host periodically compares its ledger with a random member's. An exchange has three rounds:

    client: its digest and new statements            server: its statement ids, if the digests still differ
    client: what the server lacks, and wanted ids    server: the wanted statements
    client: the cluster's keys                       server: its keys, after saving and applying everything

The keys are sent last, so that by then both sides know of every removal that either knew of.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from appswitch.cluster.ring import Ring
from appswitch.switch.router.secure import tls
from appswitch.switch.router.secure.identity import HostCredentials
from appswitch.trust.certificates import CertifiedHost
from appswitch.trust.ledger import ENFORCED, certificate_statement
from appswitch.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds for the exchange with one member.
TIMEOUT = 4.0
_MAX_CONCURRENT = 128


@dataclass(eq=False, repr=False)
class LedgerSync:
    _identity: HostCredentials
    _transport: tls.TlsTransport
    _apply: Callable[[], Awaitable[str | None]]  # enforces and saves a changed ledger; returns any error message
    _ring: Callable[[], Ring]  # this host's copy of the cluster's keys
    _on_ring: Callable[[Ring], None]  # takes another host's copy

    def __post_init__(self) -> None:
        self._ledger = self._identity.ledger
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)

    async def sync_all(self, new_statements: Sequence[bytes] = (), reached: set[str] | None = None) -> dict[str, str]:
        """Sync with all members. Add the names that confirm to `reached`, and return an error for each other one."""

        async def sync_host(host: CertifiedHost) -> tuple[str, str | None]:
            problem = await self.sync_with(host, new_statements)
            if problem is None and reached is not None:
                reached.add(host.name)
            return host.name, problem

        results = await asyncio.gather(*map(sync_host, self._identity.peers))
        return {name: problem for name, problem in results if problem is not None}

    async def sync_with(self, host: CertifiedHost, new_statements: Sequence[bytes] = ()) -> str | None:
        """Sync with one member, sending `new_statements` first. Return an error message, or None on success."""
        try:
            async with self._slots, asyncio.timeout(TIMEOUT), self._transport.connect(host) as link:
                await self._as_client(link, host, new_statements)
        except Untrusted as error:
            return str(error)
        except tls.ERRORS:
            return "it does not answer"
        return None

    async def sync_at(self, address: str, port: int) -> bool:
        """Sync with whichever member is at this address, which the ledger may lack. Return whether that succeeded."""
        try:
            async with asyncio.timeout(TIMEOUT), self._transport.connect_at(address, port) as link:
                host = self._ledger.authority.host(link.certificate)
                if host.key != self._identity.host.key:
                    await self._merge({}, certificate_statement(host.der))
                    self._require_members(host)
                    await self._as_client(link, host, ())
        except tls.ERRORS:
            return False
        return True

    async def _as_client(self, link: tls.TlsConnection, host: CertifiedHost, new_statements: Sequence[bytes]) -> None:
        ledger = self._ledger
        statements = [*ledger.about(self._identity.host.key), *new_statements]
        reply = await link.ask({"op": "sync", "digest": ledger.digest, "statements": statements})
        await self._merge(reply)
        self._require_members(host)
        server_ids = set(tls.byte_strings(reply, "ids")) if "ids" in reply else set(ledger.statements)
        lacking = self._statements_by_id(ledger.statements.keys() - server_ids)
        await self._merge(await link.ask({"statements": lacking, "want": [*server_ids - ledger.statements.keys()]}))
        self._require_members(host)
        self._receive_ring(await link.ask(self._ring_message()))

    async def serve(self, link: tls.TlsConnection, first_message: tls.Message) -> None:
        ledger = self._ledger
        host = ledger.authority.host(link.certificate)
        await self._merge(first_message, certificate_statement(host.der))
        if not (ledger.is_member(host.key) and self._identity.is_member):  # send only the statements that say why
            same_name = [member for member in ledger.members.values() if member.name.lower() == host.name.lower()]
            about = (ledger.about(member.key) for member in (host, self._identity.host, *same_name))
            await link.send({"statements": [statement for statements in about for statement in statements]})
            return
        await link.send({} if first_message.get("digest") == ledger.digest else {"ids": list(ledger.statements)})
        message = await link.receive()
        await self._merge(message)
        self._require_members(host)
        await link.send({"statements": self._statements_by_id(set(tls.byte_strings(message, "want")))})
        message = await link.receive()
        self._require_members(host)
        self._receive_ring(message)
        if problem := await self._apply():
            raise Untrusted(problem)
        await link.send(self._ring_message())

    def _statements_by_id(self, ids: Iterable[bytes]) -> list[bytes]:
        return [statement for id_ in ids if (statement := self._ledger.statements.get(id_))]

    async def _merge(self, message: tls.Message, *extra: bytes) -> None:
        """Merge the statements of `message` and `extra` into the ledger, and apply it if it has changed."""
        changed, refused = self._ledger.merge([*extra, *tls.byte_strings(message, "statements")])
        if refused:
            log.warning("rejected %d statements that their authors have not signed", refused)
        if changed:
            await self._apply()

    def _require_members(self, host: CertifiedHost) -> None:
        if not (self._ledger.is_member(host.key) and self._identity.is_member):
            raise Untrusted("one of the two hosts was removed")

    def _ring_message(self) -> tls.Message:
        """Return the message with this host's key ring. It is empty until trust is enforced."""
        return {"ring": self._ring().document()} if self._ledger.stage == ENFORCED else {}

    def _receive_ring(self, message: tls.Message) -> None:
        if "ring" in message:
            try:
                self._on_ring(Ring.of(message["ring"]))
            except ValueError:
                raise Untrusted("its keys are malformed") from None
