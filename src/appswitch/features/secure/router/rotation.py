"""Carries out `appswitch trust rotate` on an admin host, which replaces the cluster's certificate authority.

1. The admin adds a *proposal* to the ledger of members and synchronizes with all of them. This finds the hosts that are
   away, lets the others accept TLS certificates of the next authority, and makes other admins stop deciding.
2. It saves the next ledger (features/secure/trust/succession.py) and the new key in one write. Until then, nothing has
changed. 3. It synchronizes again, so each host follows. One that misses this follows when it reaches any member.

A few hosts that are down are removed. Without `--force`, the rotation refuses to start in two cases that look like a
network problem: more than half of the hosts are unreachable, or a host is alive but does not answer at its TLS port.
"""

import asyncio
from typing import Any

from appswitch.cluster import policy_heads
from appswitch.cluster.router.extension import RouterInterface
from appswitch.control.errors import SwitchError
from appswitch.features.secure.files.trust_file import CANNOT_SAVE
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.supervisor import policy_signatures
from appswitch.features.secure.trust import statements, succession
from appswitch.features.secure.trust.certificates import Authority
from appswitch.features.secure.trust.ledger import ENFORCED, MAX_NUMBER
from appswitch.features.secure.trust.signing import Signer, fingerprint
from appswitch.features.secure.trust.statements import RotationProposal
from appswitch.model.policy.versions import is_behind
from appswitch.table.store import Table
from appswitch.util.text.names import format_names

#: Seconds for a policy that another admin has just applied to be announced here.
_POLICY_DELAY = 1.0
#: Seconds for the policy store to sign its versions with the new key.
_SIGNING_TIMEOUT = 5.0
_MAX_ERROR_LENGTH = 200


class AuthorityRotation:
    """`label` is the cluster's ID. Methods raise Untrusted or SwitchError."""

    def __init__(self, member: SecureMember, label: str, table: Table, router: RouterInterface) -> None:
        self._member = member
        self._identity = member.identity
        self._ledger = member.ledger
        self._label = label
        self._table = table
        self._router = router
        self._lock = asyncio.Lock()

    async def replace(self, user: str, *, force: bool) -> str | None:
        """Do steps 1 and 2, unless an earlier call is unfinished. Return an obstacle that may soon go away, if any."""
        async with self._lock:
            admin = self._identity.require_admin("replace the authority")
            if self._ledger.stage < ENFORCED:
                raise SwitchError("the cluster is not secure yet: run `appswitch trust enforce` first")
            if self._identity.is_rotating:
                return None
            try:
                return await self._replace(admin, user, force=force)
            finally:
                self.withdraw()

    async def _replace(self, admin: Signer, user: str, *, force: bool) -> str | None:
        ledger = self._ledger
        own = self._identity.host
        current = self._ledger.authority
        if not force and (rival := ledger.rotating_admin()) and rival.key != own.key:
            raise _superseded(rival.name)
        new_admin = Signer.generate()
        # The name differs from the current one's, because TLS finds a certificate's authority by name.
        authority = Authority.create(new_admin, f"{self._label} {new_admin.public[:4].hex()}")
        proposal = self._propose(admin, authority.der)
        asked = {host.name: host.key for host in self._identity.peers}
        await self._member.apply()
        silent = await self._member.exchange.sync_all([proposal])
        if any(ledger.is_admin(key) for key in asked.values()):
            await asyncio.sleep(_POLICY_DELAY)
        if ledger.authority is not current or not self._identity.is_member:
            raise SwitchError("another admin has replaced the authority, or removed this host: see `appswitch trust`")
        if not force and ledger.statement(statements.PROPOSAL) != proposal:
            rival = ledger.rotating_admin()
            raise _superseded(rival.name if rival else "another admin")
        if any(asked.get(host.name) != host.key for host in self._identity.peers):
            return "hosts keep joining: repeat this command"
        present = {own.name, *asked.keys() - silent.keys()} & ledger.members.keys()
        if not force and (unsaved := [name for name, error in silent.items() if error.startswith(CANNOT_SAVE)]):
            raise SwitchError(
                f"nothing was changed, because host {unsaved[0]} {silent[unsaved[0]][:_MAX_ERROR_LENGTH]}"
            )
        if obstacle := succession.obstacle(ledger, present, self._router.live_names(), force=force):
            return obstacle
        if not force and (ahead := self._hosts_with_newer_policy()):
            return f"this host lacks the policy of {format_names(ahead)}: see `appswitch status`"
        keys = {ledger.members[name].key for name in present}
        successor = succession.next_ledger(ledger, authority, new_admin, own.key, keys)
        self._identity.change_authority(
            [succession.announce(ledger, admin, successor, user, own.name)], successor, new_admin
        )
        await self._member.apply()
        return None

    def _propose(self, admin: Signer, der: bytes) -> bytes:
        number = min(MAX_NUMBER, 1 + (self._ledger.proposal.number if self._ledger.proposal else 0))
        statement = statements.proposal_statement(admin, RotationProposal(number, self._identity.host.key, der))
        self._ledger.add(statement)
        return statement

    def withdraw(self) -> None:
        """Withdraw this host's proposal, if a failure or a crash has left one."""
        proposer = self._ledger.rotating_admin()
        admin = self._identity.admin
        if admin and proposer and proposer.key == self._identity.host.key:
            self._router.spawn(self._member.exchange.sync_all([self._propose(admin, b"")]))

    def _hosts_with_newer_policy(self) -> list[str]:
        """Return the hosts whose policy would be lost, because this host cannot sign it with the new key."""
        own = policy_heads.head_of(self._table).current
        heads = policy_heads.cluster_heads(self._table, self._label, policy_signatures.is_valid)
        return sorted(host for host, head in heads.items() if is_behind(own, head.current))

    async def spread(self) -> dict[str, Any]:
        """Do step 3. Return the new `authority`, the hosts that were `away`, and those that are `unconfirmed`."""
        self._identity.require_admin("replace the authority")
        if problem := await self._member.apply():
            raise SwitchError(f"this host {problem}")
        unconfirmed, _ = await asyncio.gather(self._member.exchange.sync_all(), self._await_signed_policy())
        away = self._identity.successions[-1].away if self._identity.successions else []
        return {"authority": fingerprint(self._ledger.authority.der), "away": away, "unconfirmed": unconfirmed}

    async def _await_signed_policy(self) -> None:
        def is_signed() -> bool:
            head = policy_heads.head_of(self._table)
            if head.current is None or head.cluster != self._label:
                return True
            return policy_signatures.is_valid(
                self._ledger.authority.key, head.current, (head.proofs or {}).get(head.current, b"")
            )

        try:
            async with asyncio.timeout(_SIGNING_TIMEOUT):
                while not is_signed():
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise SwitchError("the policy is not signed with the new key yet: see `appswitch logs`") from None


def _superseded(name: str) -> SwitchError:
    return SwitchError(f"nothing was changed, because {name} is replacing the authority: if it is lost, add --force")
