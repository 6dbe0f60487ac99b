"""Detects a *clone*: another machine that runs with this host's keys, because a disk was copied.

Each host signs statements of its *endpoint*, its address outside the tunnel. If the latest one names another address,
this host connects there by TLS. Only a clone can answer with this host's own certificate. Both machines then report it,
and one that is only just starting refuses to start, so that the other is not disturbed.
"""

import asyncio
import os
import time
from collections import deque
from collections.abc import Callable

from appswitch.control.errors import SwitchError
from appswitch.features.secure.router import tls
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust.ledger import HostEndpoint
from appswitch.features.secure.trust.signing import Untrusted

OP = "clone"
#: Seconds for the other machine to answer.
_TIMEOUT = 2.0
#: Seconds between checks of a clone that runs.
_CHECK_INTERVAL = 3.0
#: Seconds that a report lasts: of a clone that has answered, and of one that cannot be checked again.
_SHORT_REPORT, _LONG_REPORT = 10.0, 600.0
#: This many endpoint statements that this host did not make, within `_LONG_REPORT`, prove a clone that cannot be
#: reached directly. A host that was restored from a snapshot finds one or two.
_FOREIGN_STATEMENTS = 4
_MAX_ADDRESS_LENGTH = 45


class CloneWatch:
    """`address` returns this host's address outside the tunnel, and `report` takes the current problem or None."""

    def __init__(
        self,
        identity: HostCredentials,
        transport: tls.TlsTransport,
        address: Callable[[], str],
        report: Callable[[str | None], None],
    ) -> None:
        self._identity, self._transport, self._address, self._report = identity, transport, address, report
        self._run_id = os.urandom(16)  # distinguishes this router from a clone's
        self._own: HostEndpoint | None = None
        self._suspect: HostEndpoint | None = None
        self._foreign_at: deque[float] = deque(maxlen=_FOREIGN_STATEMENTS)
        self._reported_until = 0.0
        self._wake = asyncio.Event()
        #: Whether another machine has been a member with these keys while this router ran.
        self.has_seen_running = False

    @property
    def _announced(self) -> HostEndpoint | None:
        return self._identity.ledger.endpoint(self._identity.host.key)

    async def refuse_start(self, local_address: str) -> None:
        """Raise SwitchError if a machine with this host's keys runs at the endpoint that was last announced."""
        announced = self._announced
        if announced is None or announced == self._own or announced.address == local_address:
            return
        if await self._is_clone_at(announced, starting=True):
            raise SwitchError(
                f"another host, at {announced.address}, already runs as {self._identity.host.name} with the same keys, "
                "so one disk is a clone of the other: run `appswitch leave` on the clone, which spares the original, "
                "and join it with a token under another --node-name"
            )

    def before_announcing(self, own: HostEndpoint) -> None:
        """Note that this host is about to announce `own`, and whether another machine has replaced its last one."""
        announced, previous, self._own = self._announced, self._own, own
        if announced is None or previous is None or announced in (previous, own):
            return
        if (announced.address, announced.session) == (own.address, own.session):  # an earlier one of this host
            return
        self._suspect, now = announced, time.monotonic()
        self._foreign_at.append(now)
        if len(self._foreign_at) == _FOREIGN_STATEMENTS and now - self._foreign_at[0] < _LONG_REPORT:
            self._on_running(announced.address, _LONG_REPORT)
        self._wake.set()

    async def watch(self) -> None:
        """Check each suspicious endpoint for as long as a clone is reported, and withdraw the report afterwards."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while True:
                if (suspect := self._suspect) is not None and await self._is_clone_at(suspect, starting=False):
                    self._on_running(suspect.address, _SHORT_REPORT)
                if time.monotonic() >= self._reported_until:
                    break
                await asyncio.sleep(_CHECK_INTERVAL)
            self._report(None)

    async def _is_clone_at(self, endpoint: HostEndpoint, *, starting: bool) -> bool:
        is_clone = False
        request = {"op": OP, "run": self._run_id, "address": self._address(), "starting": starting}
        try:
            async with asyncio.timeout(_TIMEOUT), self._transport.connect_at(endpoint.address, endpoint.port) as link:
                if self._has_own_key(link):
                    await link.send(request)
                    is_clone = (await link.receive()).get("run") != self._run_id
        except tls.ERRORS:
            return False
        return is_clone

    async def serve(self, link: tls.TlsConnection, message: tls.Message) -> None:
        """Answer the check of another machine. Raises Untrusted unless it has this host's key."""
        if not self._has_own_key(link):
            raise Untrusted("the request is refused")
        if message.get("run") != self._run_id:
            address = repr(str(message.get("address"))[:_MAX_ADDRESS_LENGTH])[1:-1]
            if message.get("starting"):
                self._on_clone(f"a clone of this host, at {address}, has tried to start", _LONG_REPORT)
            else:
                self._on_running(address, _SHORT_REPORT)
        await link.send({"run": self._run_id})

    def _has_own_key(self, link: tls.TlsConnection) -> bool:
        return self._identity.ledger.authority.host(link.certificate).key == self._identity.host.key

    def _on_running(self, address: str, duration: float) -> None:
        self.has_seen_running = True
        self._on_clone(f"connections fail, because another host, at {address}, runs", duration)

    def _on_clone(self, event: str, duration: float) -> None:
        self._reported_until = max(self._reported_until, time.monotonic() + duration)
        self._report(
            f"{event} with the same keys as {self._identity.host.name}: run `appswitch leave` on the clone, which "
            "spares the original, and join it with a token under another --node-name"
        )
        self._wake.set()
