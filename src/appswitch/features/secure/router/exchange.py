"""Synchronizes the ledger, the signed statements about who is a member, between the hosts of a secure cluster.

It uses mutual TLS, so it works while the tunnel is down. The author of a statement sends it to every member. In
addition, each host periodically compares its ledger with a random member's. An exchange has three rounds:

    client: its digest and new statements            server: its statement ids, if the digests still differ
    client: what the server lacks, and wanted ids    server: the wanted statements
    client: the cluster's keys                       server: its keys, after saving and applying everything

The keys are sent last, so that by then both sides know of every removal that either knew of.

The first message also names the client's authority. If the server's differs, the host that has missed a `trust rotate`
gets the *successions* that lead to the new authority, with its ledger. The client then starts again.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from appswitch.cluster.ring import Ring
from appswitch.control.errors import SwitchError
from appswitch.features.secure.router import tls
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust import succession
from appswitch.features.secure.trust.certificates import CertifiedHost, key_in
from appswitch.features.secure.trust.ledger import ENFORCED, certificate_statement
from appswitch.features.secure.trust.signing import Untrusted

log = logging.getLogger("appswitch.router")

#: Seconds for the exchange with one member.
TIMEOUT = 4.0
#: The number of requests to other hosts at a time. Further ones wait.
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

    async def sync_with(
        self, host: CertifiedHost, new_statements: Sequence[bytes] = (), *, or_occupant: bool = False
    ) -> str | None:
        """Sync with one member, sending `new_statements` first. Return an error message, or None on success.

        With `or_occupant`, sync with any other member that has taken its address, and may know where it has moved.
        """
        try:
            async with self._slots, asyncio.timeout(TIMEOUT):
                for statements in (new_statements, ()):
                    async with self._transport.connect(host) as link:
                        if await self._as_client(link, host, statements):
                            return None
        except Untrusted as error:
            if or_occupant and isinstance(error, tls.OtherHost):
                await self.sync_at(*error.endpoint)
            return str(error)
        except tls.ERRORS:
            return "it does not answer"
        return "it has another authority"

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

    async def _as_client(self, link: tls.TlsConnection, host: CertifiedHost, new_statements: Sequence[bytes]) -> bool:
        """Run an exchange. Return False if it has only brought the two hosts under the same authority."""
        ledger = self._ledger
        statements = [*ledger.about(self._identity.host.key), *new_statements]
        request = {"op": "sync", "digest": ledger.digest, "statements": statements, "authority": ledger.authority.pin}
        reply = await link.ask(request)
        if "successions" in reply:
            await self._follow(reply)
            self._require_members(host)
            return False
        if reply.get("is_behind"):
            await link.ask(self._succession_message(host.key))
            return False
        await self._merge(reply)
        self._require_members(host)
        server_ids = set(tls.byte_strings(reply, "ids")) if "ids" in reply else set(ledger.statements)
        lacking = self._statements_by_id(ledger.statements.keys() - server_ids)
        await self._merge(await link.ask({"statements": lacking, "want": [*server_ids - ledger.statements.keys()]}))
        self._require_members(host)
        self._receive_ring(await link.ask(self._ring_message()))
        return True

    async def serve(self, link: tls.TlsConnection, first_message: tls.Message) -> None:
        ledger = self._ledger
        if (pin := first_message.get("authority", ledger.authority.pin)) != ledger.authority.pin:
            await self._serve_other_authority(link, pin)
            return
        host = ledger.authority.host(link.certificate)
        await self._merge(first_message, certificate_statement(host.der))
        if not (ledger.is_member(host.key) and self._identity.is_member):  # send only the statements that say why
            same_name = [member for member in ledger.members.values() if member.name.lower() == host.name.lower()]
            about = (
                ledger.about(member.key) + ledger.covering(member) for member in (host, self._identity.host, *same_name)
            )
            await link.send({"statements": [statement for statements in about for statement in statements]})
            return
        is_same = first_message.get("digest") == ledger.digest
        await link.send({} if is_same else {"ids": list(ledger.statements)})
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

    async def _serve_other_authority(self, link: tls.TlsConnection, pin: object) -> None:
        key = key_in(link.certificate)
        if any(each.previous.pin == pin for each in self._identity.successions):
            await link.send(self._succession_message(key))
        elif self._ledger.is_member(key) and self._identity.is_member:
            await self._follow(await link.ask({"is_behind": True}))
            await link.send({})
        else:
            raise Untrusted("it has another authority")

    def _succession_message(self, key: bytes) -> tls.Message:
        """Return the message for a host that has missed a change of the authority. Only a member gets the ledger."""
        statements = [*self._ledger.statements.values()] if self._ledger.is_member(key) else []
        return {"successions": [each.statement for each in self._identity.successions], "statements": statements}

    async def _follow(self, message: tls.Message) -> None:
        """Move to the new authority in `message`, unless a concurrent exchange has already done so."""
        identity, successions = self._identity, tls.byte_strings(message, "successions")
        if identity.successions and identity.successions[-1].statement in successions[-1:]:
            return
        offered = tls.byte_strings(message, "statements")
        chain, ledger = succession.follow(self._ledger.authority, identity.host.key, successions, offered)
        if ledger is not None:
            ledger.merge(
                self._ledger.about(identity.host.key)
            )  # for its latest endpoint, which the authority has not signed
        try:
            identity.change_authority(chain, ledger, None)
        except SwitchError as error:
            log.error("this host cannot follow the cluster's new authority: %s", error)
            raise Untrusted(str(error)) from None
        self._transport.refresh()
        await self._apply()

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
