"""Makes an ephemeral host join again, with new keys, after it was removed for its absence.

It uses the last token that its switch was given. A host that an admin has removed never tries.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from appswitch.cluster.ring import Ring
from appswitch.cluster.router.extension import RouterInterface
from appswitch.control.errors import SwitchError
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.router.member import CHECK_INTERVAL, SecureMember

log = logging.getLogger("appswitch.router")

#: The limit of the seconds between attempts, which double from `CHECK_INTERVAL`. The admin logs each refusal.
_MAX_RETRY_INTERVAL = 60.0
#: The cause in `SecureMember.problems`.
_PROBLEM = "reenrollment"


class Reenrollment:
    """`token` may be empty. `enroll` obtains and saves a certificate with a token, or raises SwitchError."""

    def __init__(
        self, token: str, enroll: Callable[[str], Awaitable[tuple[HostCredentials, Ring]]], router: RouterInterface
    ) -> None:
        self._token = token
        self._enroll = enroll
        self._router = router
        self._lock = asyncio.Lock()

    async def watch(self, member: SecureMember) -> None:
        """Wait until this host learns of its removal, and then try until it has enrolled."""
        interval = CHECK_INTERVAL
        while True:
            await asyncio.sleep(interval)
            try:
                if await self._try(member):
                    return
            except SwitchError as error:
                member.set_problem(_PROBLEM, f"this host cannot join again by itself; {error}")
                interval = min(2 * interval, _MAX_RETRY_INTERVAL)

    async def use_token(self, member: SecureMember | None, token: str) -> bool:
        """Use this token from now on, and return whether this host has enrolled again. Raises SwitchError."""
        self._token = token
        return member is not None and await self._try(member)

    async def _try(self, member: SecureMember) -> bool:
        async with self._lock:
            former = member.identity
            if former.is_replaced:
                return True
            if not (self._token and former.is_removed_for_absence):
                return False
            if problem := await member.apply():  # the trust file must show the removal, or the old keys would be used
                raise SwitchError(problem)
            _, ring = await self._enroll(self._token)
            former.is_replaced = True
            log.info("this host was removed for its absence, and has enrolled again")
            self._router.on_ring_received(ring)
            self._router.on_reenrolled()
            return True
