"""Implements `appswitch token`, `members remove` and `trust` in the router of a host that has a certificate.

Each action can safely be repeated. Most need an *admin* host, which has the certificate authority's key. They work by
adding signed statements to the *ledger*, the replicated record of the members, and sending them to all hosts. A join
token is *burned*, or no longer valid, once an admin has removed a host that joined with it.

A cluster becomes secure in *stages*: at ENCRYPTING the programs' traffic moves into the WireGuard tunnel, and at
ENFORCED gossip does too. `trust enforce` sends the actions "check", "advance" (to the next stage) and "spread".
`trust rotate` sends "rotate", "announce" and "finish" (see rotation.py).
"""

import asyncio
import os
import time
from typing import Any

from appswitch.cluster import token as token_text
from appswitch.cluster.policy_heads import HEAD
from appswitch.cluster.router.membership import Address
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageTrust
from appswitch.control.validation import malformed
from appswitch.features.secure.files import audit_log
from appswitch.features.secure.files.audit_log import AuditEntry
from appswitch.features.secure.router import monitor, tls
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.router.rotation import AuthorityRotation
from appswitch.features.secure.trust import issued_tokens, ledger, statements
from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.ledger import ENCRYPTING, ENFORCED
from appswitch.features.secure.trust.signing import Untrusted, fingerprint
from appswitch.features.secure.trust.statements import HostRemoval
from appswitch.table import changes
from appswitch.util.text.names import format_names
from appswitch.util.text.similar import similar_names

_MAX_OBSTACLES, _MAX_HOSTS_LISTED = 20, 200


class Commands:
    """Handles `ManageTrust` requests. `directory` is the service table's. Methods raise Untrusted or SwitchError."""

    def __init__(
        self, member: SecureMember, label: str, directory: str, membership_path: str, rotation: AuthorityRotation
    ) -> None:
        self._member, self._identity, self._ledger = member, member.identity, member.ledger
        self._label, self._directory, self._membership_path, self._rotation = (
            label,
            directory,
            membership_path,
            rotation,
        )

    async def answer(self, request: ManageTrust, user: str, own_address: Address, unenrolled: list[str]) -> object:
        """Perform `user`'s request. `own_address` is outside the tunnel; `unenrolled` members have no certificate."""
        match request.action:
            case "token":
                return self._create_token(request, user, own_address)
            case "tokens":
                return self._list_tokens()
            case "revoke":
                await self._revoke(request.id, user)
            case "remove":
                return await self._remove(request, user)
            case "export":
                return self._export(user)
            case "import":
                await self._import(request.pem, user)
            case "rotate":
                return await self._rotation.replace(user, force=request.force)
            case "announce":
                result = await self._rotation.spread()
                away, unconfirmed = result["away"], _truncate_problems(result["unconfirmed"])
                return result | {"away": away[:_MAX_HOSTS_LISTED], "unconfirmed": unconfirmed}
            case "finish":
                self._finish_rotation()
            case "check":
                return await self._check(unenrolled)
            case "advance":
                await self._advance(request.stage)
            case "spread":
                return _truncate_problems(await self._member.exchange.sync_all())
        return None

    def _audit(self, action: str, subject: str, user: str, detail: str = "") -> None:
        audit_log.record(self._membership_path, [AuditEntry(action, subject, user, self._identity.host.name, detail)])

    def _require_no_rotation(self) -> None:
        """Refuse a decision that the next authority, which another admin is preparing, would not include."""
        if (admin := self._ledger.rotating_admin()) and admin.key != self._identity.host.key:
            raise SwitchError(
                f"{admin.name} is replacing the cluster's authority: afterwards, run this there; "
                "if that host is lost, remove it"
            )

    def _create_token(self, request: ManageTrust, user: str, own_address: Address) -> str:
        self._identity.require_admin("create tokens")
        self._require_no_rotation()
        if self._ledger.stage < ENCRYPTING:
            raise SwitchError("tokens with limits need a secure cluster: run `appswitch trust enforce` first")
        if not own_address[0]:
            raise SwitchError("this host currently has no address at which others can reach it: check its network")
        secret, now = os.urandom(16), time.time()
        issued = issued_tokens.IssuedToken(
            issued_tokens.digest_of(secret), now + request.ttl, request.uses, request.hosts, absence=request.absence
        )
        self._save_tokens(issued_tokens.with_token(self._identity.tokens, issued, now, self._ledger.burned_tokens()))
        limits = f"valid for {request.ttl:.0f} s, {request.uses or 'any number of'} uses, hosts {request.hosts}"
        ephemeral = f", removed after an absence of {request.absence} s" if request.absence else ""
        self._audit(audit_log.TOKEN_CREATED, issued.id, user, limits + ephemeral)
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
            | {"max_uses": token.max_uses or None, "hosts": token.hosts, "absence": token.absence or None}
            for token in self._identity.tokens
        ]

    async def _revoke(self, id_: str, user: str) -> None:
        admin = self._identity.require_admin("revoke tokens")
        if all(token.id != id_ for token in self._identity.tokens):
            raise SwitchError("this host has issued no such token: each admin has its own, see `appswitch token list`")
        self._save_tokens(
            [token._replace(revoked=True) if token.id == id_ else token for token in self._identity.tokens]
        )
        self._audit(audit_log.TOKEN_REVOKED, id_, user)
        # The members keep this for the case that this host is restored from a backup.
        revocation = statements.revocation(admin, id_, time.time())
        self._ledger.add(revocation)
        await asyncio.gather(self._member.apply(), self._member.exchange.sync_all([revocation]))

    async def _remove(self, request: ManageTrust, user: str) -> dict[str, Any]:
        """Remove a host from the cluster, and report the members that have not confirmed it."""
        admin, authority = self._identity.require_admin("remove members"), self._ledger.authority
        if self._ledger.stage < ENFORCED:
            raise SwitchError("a host can only be removed from a secure cluster: run `appswitch trust enforce` first")
        hosts = self._hosts_to_remove(request)
        details = HostRemoval(request.keep_token, int(time.time()), user, self._identity.host.name)
        removals = [statements.removal(admin, host.key, details) for host in hosts]
        members = [host for host in hosts if self._ledger.is_member(host.key)]
        was_admin, burned = any(self._ledger.is_admin(host.key) for host in hosts), self._ledger.burned_tokens()
        self._ledger.merge(removals)
        tokens = {host.token for host in hosts} - {""}
        revoked = [] if request.keep_token else sorted(tokens)
        for token in sorted(set(revoked) - burned):
            self._audit(audit_log.TOKEN_REVOKED, token, user, f"{hosts[0].name}, which joined with it, was removed")
        exchange = self._member.exchange
        notified = asyncio.gather(*(exchange.sync_with(host, removals) for host in members))
        problem, unconfirmed, _ = await asyncio.gather(self._member.apply(), exchange.sync_all(removals), notified)
        if problem:
            raise SwitchError(f"the removal is not complete on this host, which {problem}")
        if self._ledger.authority is not authority and any(self._ledger.is_member(host.key) for host in hosts):
            raise SwitchError("the host was not removed, because the authority was replaced: repeat this on an admin")
        unconfirmed = {name: reason for name, reason in unconfirmed.items() if name in self._ledger.members}
        return {
            "name": hosts[0].name,
            "revoked": revoked,
            "admin": was_admin,
            "unconfirmed": _truncate_problems(unconfirmed),
        }

    def _hosts_to_remove(self, request: ManageTrust) -> list[CertifiedHost]:
        """Return the hosts that claim the name or, for a repeated command, the last one that had it."""
        ledger, name = self._ledger, request.name
        matching = [host for host in ledger.certified() if host.name.lower() == name.lower()]
        if not matching:
            if any(name.lower() == away.lower() for each in self._identity.successions for away in each.away):
                raise SwitchError(
                    f"{name} is no member, because it was away during `trust rotate`: to free its names and addresses, "
                    f"run `appswitch reservations release --host {name}`"
                )
            similar = similar_names(name[:80], ledger.members)
            hint = f"did you mean {similar[0]}?" if similar else "`appswitch trust` lists the hosts"
            raise SwitchError(f"there is no host {name[:80]!r}: {hint}")
        if self._identity.host in matching:
            raise SwitchError("that is this host: run `appswitch leave`")
        current = [host for host in matching if not ledger.is_removed(host.key)]
        if ledger.rotating_admin() not in current:
            self._require_no_rotation()
        if not request.force and any(ledger.is_admin(host.key) for host in current):
            raise SwitchError(
                f"{name} is an admin, and can certify itself again with the authority's key: add --force, and then "
                "run `appswitch trust rotate`"
            )
        return current or [max(matching, key=lambda host: host.serial)]

    def _export(self, user: str) -> str:
        text = self._ledger.authority.export(self._identity.require_admin("export the authority")).decode()
        self._finish_rotation()  # from now on, `trust rotate` must replace this key rather than resume
        self._audit(audit_log.EXPORTED, fingerprint(self._ledger.authority.der), user)
        return text

    def _finish_rotation(self) -> None:
        if self._identity.is_rotating:
            self._identity.is_rotating = False
            self._identity.save()

    async def _import(self, pem: str, user: str) -> None:
        """Make this host an admin by importing the authority's key."""
        previous, self._identity.admin = self._identity.admin, self._ledger.authority.signer_from(pem.encode())
        try:
            self._identity.save()
        except SwitchError:
            self._identity.admin = previous
            raise
        self._audit(audit_log.IMPORTED, fingerprint(self._ledger.authority.der), user)
        changes.wake(self._directory, HEAD)  # wake the policy store, because an admin signs its policies
        await self._member.announce()

    async def _check(self, unenrolled: list[str]) -> dict[str, Any]:
        """Return the `obstacles` to `trust enforce`, and whether all hosts have `moved` traffic into the tunnel."""
        self._identity.require_admin("enforce trust")

        async def ask(host: CertifiedHost) -> tls.Message:
            try:
                async with asyncio.timeout(monitor.CHECK_TIMEOUT + 3), self._member.transport.connect(host) as link:
                    return await link.ask({"op": "check"})
            except tls.ERRORS:
                return {"silent": True}

        hosts = [self._identity.host, *self._identity.peers]
        reports = await asyncio.gather(self._member.check(), *map(ask, hosts[1:]))
        obstacles = [f"{name} has no certificate" for name in unenrolled]
        for host, report in zip(hosts, reports, strict=True):
            if report.get("silent"):
                obstacles.append(f"{host.name} does not answer")
            elif (endpoint := self._ledger.endpoint(host.key)) and not endpoint.probe_port:
                obstacles.append(f"{host.name} has no port at which its tunnels can be tested")
            elif isinstance(down := report.get("down"), list) and down:
                obstacles.append(f"the tunnel from {host.name} to {format_names(down)} is down")
            elif isinstance(no_udp := report.get("no_udp"), list) and no_udp:
                obstacles.append(f"a firewall blocks UDP inside the tunnel from {host.name} to {format_names(no_udp)}")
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


def _truncate_problems(problems: dict[str, str]) -> dict[str, str]:
    """Truncate the problems, because a reply to the supervisor must fit into one packet."""
    return {name: problem[:200] for name, problem in sorted(problems.items())[:_MAX_HOSTS_LISTED]}
