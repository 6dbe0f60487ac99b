"""Logs each claim of an ordinary user that hides a real address (model/outside_claims.py).

That may begin after the program has started, with a new route, resolver or policy. The host is watched only once an
ordinary user has a program, and until a change finds none.
"""

import logging
import os
import select
from contextlib import closing, suppress
from functools import partial

import lmdb

from appswitch.linux.events import inotify
from appswitch.linux.events.timers import Timer
from appswitch.linux.network import addresses
from appswitch.model.identity import Claim, Identity
from appswitch.switch.outside_claims import RESOLVER_FILES, OutsideClaims
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds from a change to the check, so that a burst of changes causes only one.
_CHECK_DELAY = 0.5


class OutsideClaimsLog:
    """Logs a claim when its program starts, or when it begins to hide an address."""

    def __init__(self, context: SupervisorContext, claims: OutsideClaims) -> None:
        self._context = context
        self._claims = claims
        self._timer = Timer(context.loop, self._check)
        self._logged: set[str] = set()
        self._watches: list[int] = []

    def admit(self, identity: Identity) -> list[str]:
        """Log and return the warnings about a new program."""
        if identity.uid == os.geteuid():
            return []
        if not self._watches:
            self._watch_host()
        warnings = self._warnings([Claim(identity.name, identity.vip, identity.uid, identity.derived)])
        for warning in warnings:
            log.warning("%s", warning)
            self._logged.add(warning)
            self.check_soon()  # which forgets the warnings about programs that have exited
        return warnings

    def check_soon(self) -> None:
        """Schedule a check of all running programs."""
        if not self._timer.pending and (self._watches or self._users_claims()):
            self._timer.start(_CHECK_DELAY)

    def _users_claims(self) -> list[Claim]:
        registry = self._context.registry
        own_uid = os.geteuid()
        return [claim for claim in registry.wanted_claims() - registry.withdrawn if claim.uid != own_uid]

    def _warnings(self, claims: list[Claim]) -> list[str]:
        with closing(Table(self._context.run_dir.table)) as table:
            return self._claims.warnings(table, claims)

    def _check(self) -> None:
        # New watches have no pending events, and follow a link that leads to another file by now.
        self._context.loop.close_later(self._watches)
        self._watches = []
        if claims := self._users_claims():
            self._watch_host()
        try:
            warnings = set(self._warnings(claims))
        except (OSError, lmdb.Error) as error:
            log.error("cannot check whether programs hide outside addresses: %s", error)
            return
        for warning in sorted(warnings - self._logged):
            log.warning("%s", warning)
        self._logged = warnings

    def _watch_host(self) -> None:
        paths = {*RESOLVER_FILES, *map(os.path.realpath, RESOLVER_FILES)}
        names = {os.fsencode(os.path.basename(path)) for path in paths}
        try:
            routes = addresses.watch(routes=True, routes6=True).detach()
            self._watches.append(routes)
            self._context.loop.watch(routes, select.EPOLLIN, partial(self._on_route, routes))
            files = inotify.create()
            self._watches.append(files)
            self._context.loop.watch(files, select.EPOLLIN, partial(self._on_file, files, names))
            for path in paths:
                with suppress(FileNotFoundError):  # the host does not run systemd-resolved
                    inotify.watch(files, os.path.dirname(path), inotify.CLOSE_WRITE | inotify.MOVED_TO | inotify.CREATE)
        except OSError as error:
            log.warning("only `appswitch status` will show if a program hides a new network or resolver: %s", error)

    def _on_route(self, fd: int, _events: int) -> None:
        self._context.loop.forget(fd)  # the check replaces it
        self.check_soon()

    def _on_file(self, fd: int, names: set[bytes], _events: int) -> None:
        if inotify.concerns(fd, names):
            self.check_soon()
