"""Implements `appswitch token`, `members remove` and `trust` in the router of a host that has a certificate.

Each action can safely be repeated. Most need an *admin* host, which has the certificate authority's key. They work by
adding signed statements to the *ledger*, the replicated record of the members, and sending them to all hosts. A join
token is *burned*, or no longer valid, once an admin has removed a host that joined with it.

A cluster becomes secure in *stages*: at ENCRYPTING the programs' traffic moves into the WireGuard tunnel, and at
ENFORCED gossip does too. `trust enforce` sends the actions "check", "advance" (to the next stage) and "spread".
"""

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
from appswitch.trust.certificates import CertifiedHost
from appswitch.trust.ledger import ENCRYPTING, ENFORCED
from appswitch.trust.signing import Untrusted

_MAX_NAMES_LISTED, _MAX_OBSTACLES = 5, 20


class Commands:
    """Handles `ManageTrust` requests. `directory` is the service table's. Methods raise Untrusted or SwitchError."""

    def __init__(self, member: SecureMember, label: str, directory: str) -> None:
        self._member, self._identity, self._ledger = member, member.identity, member.ledger
        self._label, self._directory = label, directory

    async def answer(self, request: ManageTrust, own_address: Address, unenrolled: list[str]) -> object:
        """Perform the request. `own_address` is outside the tunnel; `unenrolled` members have no certificate."""
        match request.action:
            case "token":
                return self._create_token(own_address, request.ttl, request.uses, request.hosts)
            case "tokens":
                return self._list_tokens()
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
                return _truncate_problems(await self._member.exchange.sync_all())
        return None

    def _create_token(self, own_address: Address, ttl: float, uses: int, hosts: str) -> str:
        """Issue a join token for `ttl` seconds, `uses` joins, and the host names that match `hosts`."""
        self._identity.require_admin("create tokens")
        if self._ledger.stage < ENCRYPTING:
            raise SwitchError("tokens with limits need a secure cluster: run `appswitch trust enforce` first")
        if not own_address[0]:
            raise SwitchError("this host currently has no address at which others can reach it: check its network")
        secret, now = os.urandom(16), time.time()
        issued = issued_tokens.IssuedToken(issued_tokens.digest_of(secret), now + ttl, uses, hosts)
        self._save_tokens(issued_tokens.with_token(self._identity.tokens, issued, now, self._ledger.burned_tokens()))
        return token_text.encode(token_text.Token(self._label, secret, (own_address,), self._ledger.authority.pin))

    def _save_tokens(self, tokens: list[issued_tokens.IssuedToken]) -> None:
        """Replace the issued tokens and save them. If saving fails, the old ones are restored."""
        previous, self._identity.tokens = self._identity.tokens, tokens
        try:
            self._identity.save()
        except SwitchError:
            self._identity.tokens = previous
            raise

    def _list_tokens(self) -> list[dict[str, Any]]:
        self._identity.require_admin("list tokens")
        now, burned = time.time(), self._ledger.burned_tokens()
        return [
            {"id": token.id, "state": token.state(now, burned), "expires": token.expires, "uses": token.uses}
            | {"max_uses": token.max_uses or None, "hosts": token.hosts}
            for token in self._identity.tokens
        ]

    def _revoke(self, id_: str) -> None:
        self._identity.require_admin("revoke tokens")
        if all(token.id != id_ for token in self._identity.tokens):
            raise SwitchError("this host has issued no such token: each admin has its own, see `appswitch token list`")
        self._save_tokens(
            [token._replace(revoked=True) if token.id == id_ else token for token in self._identity.tokens]
        )

    async def _remove(self, name: str, *, force: bool) -> dict[str, Any]:
        """Remove a host from the cluster, and report the members that have not confirmed it."""
        admin = self._identity.require_admin("remove members")
        if self._ledger.stage < ENFORCED:
            raise SwitchError("a host can only be removed from a secure cluster: run `appswitch trust enforce` first")
        matching = [host for host in self._ledger.certified() if host.name.lower() == name.lower()]
        if not matching:
            similar = similar_names(name[:80], self._ledger.members)
            hint = f"did you mean {similar[0]}?" if similar else "`appswitch trust` lists the hosts"
            raise SwitchError(f"there is no host {name[:80]!r}: {hint}")
        if self._identity.host in matching:
            raise SwitchError("that is this host: run `appswitch leave`")
        members = [host for host in matching if self._ledger.is_member(host.key)]
        if not force and any((endpoint := self._ledger.endpoint(host.key)) and endpoint.is_admin for host in members):
            raise SwitchError(
                f"{name} is an admin, and can certify itself again with the authority's key: if it is compromised, "
                "create a new cluster; otherwise add --force"
            )
        removals = [ledger.removal(admin, host.key) for host in matching]
        self._ledger.merge(removals)
        exchange = self._member.exchange
        notified = asyncio.gather(*(exchange.sync_with(host, removals) for host in members))
        problem, unconfirmed, _ = await asyncio.gather(self._member.apply(), exchange.sync_all(removals), notified)
        if problem:
            raise SwitchError(f"the removal is not complete on this host, which {problem}")
        revoked = sorted({host.token for host in matching} - {""})
        return {"name": matching[0].name, "revoked": revoked, "unconfirmed": _truncate_problems(unconfirmed)}

    async def _import(self, pem: str) -> None:
        """Make this host an admin by importing the authority's key."""
        previous, self._identity.admin = self._identity.admin, self._ledger.authority.signer_from(pem.encode())
        try:
            self._identity.save()
        except SwitchError:
            self._identity.admin = previous
            raise
        changes.wake(self._directory, HEAD)  # wake the policy store, because an admin signs its policies
        await self._member.announce()

    async def _check(self, unenrolled: list[str]) -> dict[str, Any]:
        """Return the `obstacles` to `trust enforce`, and whether all hosts have `moved` traffic into the tunnel."""
        self._identity.require_admin("enforce trust")

        async def ask(host: CertifiedHost) -> tls.Message:
            try:
                async with asyncio.timeout(mesh.PROBE_TIMEOUT + 3), self._member.transport.connect(host) as link:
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
                obstacles.append(f"the tunnel from {host.name} to {_format_names(down)} is down")
        moved = not any(report.get("clear") for report in reports)  # "clear": members contacted outside the tunnel
        return {"obstacles": obstacles[:_MAX_OBSTACLES], "moved": moved, "stage": ledger.STAGES[self._ledger.stage]}

    async def _advance(self, stage: int) -> None:
        if stage not in (ENCRYPTING, ENFORCED):
            raise malformed("`stage` is unknown")
        statement = ledger.stage_statement(self._identity.require_admin("enforce trust"), stage)
        self._ledger.add(statement)
        if problem := await self._member.apply():
            raise Untrusted(f"this host {problem}")
        if stage < ENFORCED:  # when trust is enforced the router restarts, and its successor notifies the members
            await self._member.exchange.sync_all([statement])


def _format_names(names: Iterable[object]) -> str:
    truncated = [str(name)[:63] for name in names]
    more = f" and {len(truncated) - _MAX_NAMES_LISTED} more" if len(truncated) > _MAX_NAMES_LISTED else ""
    return ", ".join(truncated[:_MAX_NAMES_LISTED]) + more


def _truncate_problems(problems: dict[str, str]) -> dict[str, str]:
    """Truncate the problems, because a reply to the supervisor must fit into one packet."""
    return {name: problem[:200] for name, problem in sorted(problems.items())[:200]}
