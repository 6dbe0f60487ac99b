"""An admin host's background work: removes absent ephemeral hosts, and drops former hosts from the ledger of members.

features/secure/trust/absence.py and features/secure/trust/compaction.py make the decisions.
"""

import asyncio
import logging
import time

from appswitch.cluster.router.extension import RouterInterface
from appswitch.features.secure.router import exchange, tls
from appswitch.features.secure.router.member import SecureMember
from appswitch.features.secure.trust import compaction, statements
from appswitch.features.secure.trust.absence import AbsenceJudge
from appswitch.features.secure.trust.certificates import CertifiedHost
from appswitch.features.secure.trust.ledger import ENFORCED
from appswitch.features.secure.trust.signing import Signer
from appswitch.features.secure.trust.statements import HostRemoval
from appswitch.util.text.names import format_names

log = logging.getLogger("appswitch.router")

#: Seconds between observations of the members, and between attempts to drop former hosts.
_OBSERVE_INTERVAL, _COMPACT_INTERVAL = 1.0, 10.0
#: Seconds after which it is a problem that absences cannot be judged.
_UNDECIDED_DELAY = 60.0


class AdminUpkeep:
    """Does nothing while this host is not an admin. `problems` has the current error messages, by cause."""

    def __init__(self, member: SecureMember, router: RouterInterface) -> None:
        self._member, self._identity, self._ledger, self._router = member, member.identity, member.ledger, router
        self._judge = AbsenceJudge(member.ledger, member.identity.host.key)
        self._is_removing = False
        self.problems: dict[str, str] = {}

    @property
    def _admin(self) -> Signer | None:
        """The authority's key, if this host may use it now."""
        is_ready = self._identity.is_member and self._ledger.stage == ENFORCED and not self._ledger.rotating_admin()
        return self._identity.admin if is_ready else None

    async def watch_absences(self) -> None:
        decided_at = _now()
        while True:
            await asyncio.sleep(_OBSERVE_INTERVAL)
            self.problems.pop("absence", None)
            if self._admin is None:
                continue
            due = self._judge.observe(_now(), set(self._router.live_names()), set(self._router.left_names()))
            if due and not self._is_removing:
                self._is_removing = True
                self._router.spawn(self._remove_absent())
            if not self._judge.undecided:
                decided_at = _now()
            elif _now() - decided_at > _UNDECIDED_DELAY:
                self.problems["absence"] = (
                    f"ephemeral hosts are absent ({format_names(self._judge.undecided)}), but are not removed, because "
                    "this admin reaches too few members to be sure: check its network, or run `appswitch members "
                    "remove --keep-token NAME`"
                )

    async def _remove_absent(self) -> None:
        """Ask all members whom they see, and remove the hosts that are absent for all."""
        try:
            peers = self._identity.peers
            replies = await asyncio.gather(*map(self._seen_by, peers))
        finally:
            self._is_removing = False
        answered = {host.name for host, reply in zip(peers, replies, strict=True) if reply is not None}
        absent = self._judge.confirm(_now(), answered, {name for reply in replies for name in reply or ()})
        if not absent or (admin := self._admin) is None:
            return
        details = HostRemoval(True, int(time.time()), "", self._identity.host.name)
        await self._publish(
            [
                statements.removal(
                    admin, host.key, details._replace(reason=f"ephemeral, and absent for {host.absence} s")
                )
                for host in absent
            ]
        )

    async def _seen_by(self, host: CertifiedHost) -> list[str] | None:
        """Return the members that `host` sees alive, or None if it does not answer."""
        try:
            async with asyncio.timeout(exchange.TIMEOUT), self._member.transport.connect(host) as link:
                await link.send({"op": "live"})
                names = (await link.receive()).get("live")
        except tls.ERRORS:
            return None
        return list(map(str, names)) if isinstance(names, list) else []

    async def keep_compact(self) -> None:
        await self._member.introduced.wait()  # a trust file from a backup may lack this admin's latest certificates
        while True:
            await self._compact()
            await asyncio.sleep(_COMPACT_INTERVAL)

    async def _compact(self) -> None:
        ledger, key = self._ledger, self._identity.host.key
        if self._admin is None or not compaction.droppable(ledger, key, has_all_admins=True):
            return
        admins = [host for host in self._identity.peers if ledger.is_admin(host.key)]
        errors = await asyncio.gather(*map(self._member.exchange.sync_with, admins))
        has_all_admins = not any(errors) and admins == [
            host for host in self._identity.peers if ledger.is_admin(host.key)
        ]
        now = time.time()
        tokens = {token.id for token in self._identity.tokens if token.expires > now}
        if (admin := self._admin) and (
            new := compaction.compact(ledger, admin, key, now, has_all_admins=has_all_admins, tokens=tokens)
        ):
            log.info("dropping former hosts from the list of members")
            await self._publish(new)

    async def _publish(self, new: list[bytes]) -> None:
        self._ledger.merge(new)
        await self._member.apply()
        await self._member.exchange.sync_all(new)


def _now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)
