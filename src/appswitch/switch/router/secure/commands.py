"""What `appswitch token`, `members remove` and `trust` do on a host with a certificate. Each step can be repeated."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterable
from typing import Any

from appswitch.cluster import token as token_text
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.control.validation import malformed
from appswitch.switch.membership import Address
from appswitch.switch.policy.exchange import HEAD
from appswitch.switch.router.secure import mesh, tls
from appswitch.switch.router.secure.member import SecureMember
from appswitch.table import changes
from appswitch.text.similar import similar_names
from appswitch.trust import issued_tokens, ledger
from appswitch.trust.certificates import Host
from appswitch.trust.ledger import ENCRYPTING, ENFORCED
from appswitch.trust.signing import Untrusted

_NAMED = 5


class Commands:
    """`directory`: the table's. Methods raise Untrusted or SwitchError."""

    def __init__(self, member: SecureMember, label: str, directory: str) -> None:
        self._member, self._identity, self._ledger = member, member.identity, member.ledger
        self._label, self._directory = label, directory

    async def answer(self, request: ManageTrust, own: Address, unenrolled: list[str]) -> object:
        """`own`: this host's address outside the tunnel. `unenrolled`: the members without a certificate."""
        match request.action:
            case "token":
                return self._create_token(own, request.ttl, request.uses, request.hosts)
            case "tokens":
                return self._tokens()
            case "revoke":
                self._revoke(request.id)
            case "remove":
                return await self._remove(request.name, force=request.force)
            case "export":
                return self._ledger.authority.export(self._identity.require_admin("export the authority")).decode()
            case "import":
                await self._import(request.pem)
            case "check":
                return await self._check(unenrolled)
            case "advance":
                await self._advance(request.stage)
            case "spread":
                return _shortened(await self._member.exchange.with_all())
        return None

    def _create_token(self, own: Address, ttl: float, uses: int, hosts: str) -> str:
        self._identity.require_admin("create tokens")
        if self._ledger.stage < ENCRYPTING:
            raise SwitchError("tokens with limits need a secure cluster: run `appswitch trust enforce` first")
        if not own[0]:
            raise SwitchError("this host currently has no address at which others can reach it: check its network")
        secret, now = os.urandom(16), time.time()
        new = issued_tokens.Issued(issued_tokens.digest_of(secret), now + ttl, uses, hosts)
        self._save_tokens(issued_tokens.with_new(self._identity.tokens, new, now, self._ledger.burned_tokens()))
        return token_text.encode(token_text.Token(self._label, secret, (own,), self._ledger.authority.pin))

    def _save_tokens(self, tokens: list[issued_tokens.Issued]) -> None:
        before, self._identity.tokens = self._identity.tokens, tokens
        try:
            self._identity.save()
        except SwitchError:
            self._identity.tokens = before
            raise

    def _tokens(self) -> list[dict[str, Any]]:
        self._identity.require_admin("list tokens")
        now, burned = time.time(), self._ledger.burned_tokens()
        return [
            {"id": one.id, "state": one.state(now, burned), "expires": one.expires, "uses": one.uses}
            | {"max_uses": one.max_uses or None, "hosts": one.hosts}
            for one in self._identity.tokens
        ]

    def _revoke(self, id_: str) -> None:
        self._identity.require_admin("revoke tokens")
        if all(one.id != id_ for one in self._identity.tokens):
            raise SwitchError("this host has issued no such token: each admin has its own, see `appswitch token list`")
        self._save_tokens([one._replace(revoked=True) if one.id == id_ else one for one in self._identity.tokens])

    async def _remove(self, name: str, *, force: bool) -> dict[str, Any]:
        admin = self._identity.require_admin("remove members")
        if self._ledger.stage < ENFORCED:
            raise SwitchError("a host can only be removed from a secure cluster: run `appswitch trust enforce` first")
        named = [host for host in self._ledger.certified() if host.name.lower() == name.lower()]
        if not named:
            near = similar_names(name[:80], self._ledger.members)
            hint = f"did you mean {near[0]}?" if near else "`appswitch trust` lists the hosts"
            raise SwitchError(f"there is no host {name[:80]!r}: {hint}")
        if self._identity.host in named:
            raise SwitchError("that is this host: run `appswitch leave`")
        members = [host for host in named if self._ledger.is_member(host.key)]
        if not force and any((place := self._ledger.endpoint(host.key)) and place.is_admin for host in members):
            raise SwitchError(
                f"{name} is an admin, and can certify itself again with the authority's key: if it is compromised, "
                "create a new cluster; otherwise add --force"
            )
        news = [ledger.removal(admin, host.key) for host in named]
        self._ledger.merge(news)
        exchange = self._member.exchange
        told = asyncio.gather(*(exchange.with_one(host, news) for host in members))
        problem, unconfirmed, _ = await asyncio.gather(self._member.apply(), exchange.with_all(news), told)
        if problem:
            raise SwitchError(f"the removal is not complete on this host, which {problem}")
        revoked = sorted({host.token for host in named} - {""})
        return {"name": named[0].name, "revoked": revoked, "unconfirmed": _shortened(unconfirmed)}

    async def _import(self, pem: str) -> None:
        before, self._identity.admin = self._identity.admin, self._ledger.authority.signer_from(pem.encode())
        try:
            self._identity.save()
        except SwitchError:
            self._identity.admin = before
            raise
        changes.wake(self._directory, HEAD)  # an admin signs its policies
        await self._member.announce()

    async def _check(self, unenrolled: list[str]) -> dict[str, Any]:
        """`obstacles` keep hosts from working in the tunnel. `moved`: no host calls another outside it."""
        self._identity.require_admin("enforce trust")

        async def ask(host: Host) -> tls.Message:
            try:
                async with asyncio.timeout(mesh.PROBE_TIMEOUT + 3), self._member.endpoints.connect(host) as link:
                    return await link.ask({"op": "check"})
            except tls.ERRORS:
                return {"silent": True}

        hosts = [self._identity.host, *self._identity.peers]
        reports = await asyncio.gather(self._member.check(), *map(ask, hosts[1:]))
        obstacles = [f"{name} has no certificate" for name in unenrolled]
        for host, report in zip(hosts, reports, strict=True):
            if report.get("silent"):
                obstacles.append(f"{host.name} does not answer")
            elif isinstance(down := report.get("down"), list) and down:
                obstacles.append(f"the tunnel from {host.name} to {_some(down)} is down")
        moved = not any(report.get("clear") for report in reports)
        return {"obstacles": obstacles[: 4 * _NAMED], "moved": moved, "stage": ledger.STAGES[self._ledger.stage]}

    async def _advance(self, stage: int) -> None:
        if stage not in (ENCRYPTING, ENFORCED):
            raise malformed("`stage` is unknown")
        statement = ledger.advance(self._identity.require_admin("enforce trust"), stage)
        self._ledger.add(statement)
        if problem := await self._member.apply():
            raise Untrusted(f"this host {problem}")
        if stage < ENFORCED:  # else the router restarts, and the next one tells all members
            await self._member.exchange.with_all([statement])


def _some(names: Iterable[object]) -> str:
    found = [str(name)[:63] for name in names]
    return ", ".join(found[:_NAMED]) + (f" and {len(found) - _NAMED} more" if len(found) > _NAMED else "")


def _shortened(problems: dict[str, str]) -> dict[str, str]:
    """A reply to the supervisor is one packet."""
    return {name: problem[:200] for name, problem in sorted(problems.items())[:200]}
