"""Finds the address at which other members reach this host, and follows its changes through netlink notifications."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import Address, HostAddresses, Membership
from appswitch.control.errors import SwitchError
from appswitch.linux.network import addresses

log = logging.getLogger("appswitch.router")

NO_ADDRESS = HostAddresses("", "")
#: Seconds between checks while waiting for the first address, in case a notification is lost.
_POLL_INTERVAL = 5.0
#: Seconds between checks after the address was lost. The route to the members may appear later than a new address.
_RETRY_INTERVAL = 1.0
_RECV_SIZE = 1 << 16


class OwnAddress:
    """This host's address. `here` is NO_ADDRESS while there is no usable one. The address family never changes."""

    def __init__(self, settings: Membership) -> None:
        self._settings = settings
        self._last_bind = ""  # the local address that was used last
        self._retry: asyncio.TimerHandle | None = None
        self.here = NO_ADDRESS

    async def find(self, *, wait: Callable[[], bool]) -> None:
        """Find the first address, waiting for one as long as `wait` returns True. Raises SwitchError otherwise."""
        with addresses.watch() as netlink:
            while True:
                try:
                    self.here = membership.choose_addresses(self._settings)
                    self._last_bind = self.here.bind
                    return
                except SwitchError as error:
                    if not wait():
                        raise
                    log.warning("waiting for an address: %s", error)
                with suppress(TimeoutError):
                    async with asyncio.timeout(_POLL_INTERVAL):
                        await asyncio.get_running_loop().sock_recv(netlink, _RECV_SIZE)

    @property
    def wildcard(self) -> str:
        return "::" if ":" in self._last_bind else "0.0.0.0"

    def watch(self, members: Callable[[], list[Address]], on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the address changes. `members` returns the addresses that it must reach."""
        self._netlink = addresses.watch()
        self._members = members
        self._on_change = on_change
        asyncio.get_running_loop().add_reader(self._netlink, self._refresh)

    def _refresh(self) -> None:
        """Drain the notifications, and choose the address again."""
        with suppress(OSError):  # all were read, or some were lost, which makes no difference here
            while self._netlink.recv(_RECV_SIZE):
                pass
        if self._retry is not None:
            self._retry.cancel()
        settings = self._settings
        if not settings.interface:
            settings = replace(settings, seeds=tuple(self._members()))
        try:
            current = membership.choose_addresses(settings, self._last_bind)
            self._last_bind = current.bind
        except SwitchError as error:
            if self.here != NO_ADDRESS:
                log.warning("this host has lost its address: %s", error)
            current = NO_ADDRESS
            self._retry = asyncio.get_running_loop().call_later(_RETRY_INTERVAL, self._refresh)
        if current != self.here:
            if current != NO_ADDRESS:
                log.info("this host is at %s now", current.address)
            self.here = current
            self._on_change()
