"""Grants the addresses in a DNS answer to the program that asked, before it gets the answer (`table.outside.grants`).

Programs without an allow list get grants too, because a later policy may name what they have resolved and cached.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.dns import addresses
from appswitch.dns import message as dns
from appswitch.dns.forward import OnAnswer
from appswitch.limits.log_limiter import LogLimiter
from appswitch.linux.events.timers import Timers
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model import domains
from appswitch.model.address import pack, unpack
from appswitch.model.containers.container import DOCKER_DNS
from appswitch.model.policy import by_name
from appswitch.model.routing import links
from appswitch.model.routing.egress import span_of
from appswitch.relay.dns.filtering import has_allow_list
from appswitch.relay.program import RelayProgram
from appswitch.table import compiled
from appswitch.table.outside import grants
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

_COMPILER_POLL_INTERVAL = 0.005


def is_trusted(table: Table, asker: RelayProgram, server: bytes | None) -> bool:
    """Return whether a query to `server` goes to a resolver that the program cannot have chosen.

    A container may query any server, and may edit the resolv.conf that it restarts with. So of its engine's resolvers
    only a Kubernetes Service counts, and Docker's own unless that forwards to the container.
    """
    if asker.container is None:
        return True
    if asker.container.is_own_upstream:
        return False
    resolvers = asker.container.resolvers
    if asker.engine_first and server is not None and unpack(server) not in resolvers:
        return False
    others = (pack(each.partition("%")[0]) for each in resolvers if each != DOCKER_DNS)
    return all(table.cluster_ips.get(address, DNS_PORT) is not None for address in others)


def needs_grant(table: Table, asker: RelayProgram, name: str) -> bool:
    """Return whether the host's resolvers must answer for a name, in place of a container's that is not trusted."""
    if asker.restriction is not None and (not asker.engine_first or asker.restriction.allowed.match_name(name)):
        return True
    return by_name.is_named(table.policy.access(), name)


class DnsGrants:
    def __init__(self, timers: Timers, table: Table, virtual_range: str) -> None:
        self._timers = timers
        self._table = table
        self._virtual_range = span_of(virtual_range)
        self._log_limiter = LogLimiter()
        self._writer: GrantWriter | None = None
        if grants.exist(table.directory):
            grantees = {record.get("grantee", number) for number, record in table.programs().items()}
            self._try(lambda: self._open().keep_only(grantees))

    def _open(self) -> GrantWriter:
        self._writer = self._writer or GrantWriter(self._table.grants)
        return self._writer

    def grant_and_deliver(
        self, program: int, grantee: int, name: str, query: bytes, deliver: OnAnswer, answer: bytes
    ) -> None:
        """Deliver an answer of the host's resolvers. It becomes an error if a grant that matters cannot be stored."""
        found: list[bytes] = []
        with suppress(dns.MalformedDns):
            found = addresses.of_answer(answer) if domains.is_name(name) else []
        is_stored = not found or self._try(lambda: self._open().add(grantee, name, found))
        if is_stored or not (
            has_allow_list(self._table, program) or by_name.is_named(self._table.policy.access(), name)
        ):
            self._open_for_kernel(found, partial(deliver, answer))
        else:
            deliver(dns.error(query, dns.SERVFAIL))

    def grant_link(self, grantee: int, name: str) -> None:
        """Record that a program has looked up a name below `localhost`, to which it may connect next."""
        if domains.is_name(name):
            self._try(lambda: self._open().add(grantee, name, [links.GRANT_ADDRESS]))

    def _open_for_kernel(self, found: list[bytes], then: Callable[[], None]) -> None:
        """Call `then` once the kernel generator leaves those of the addresses in the virtual range to a worker."""
        table = self._table
        first, last = self._virtual_range
        in_range = [address for address in found if first <= address <= last]
        if not in_range or compiled.read(table.directory) is None:
            then()
            return
        if new := [address for address in in_range if address not in table.resolved_addresses]:
            self._try(lambda: table.resolved_addresses.add_all(new))
        self._when_compiled(max(map(table.generation, in_range)), then)

    def _when_compiled(self, version: int, then: Callable[[], None]) -> None:
        if compiled.is_behind(self._table.directory, version):  # at most until the compiler's lease expires
            self._timers.call_later(_COMPILER_POLL_INTERVAL, partial(self._when_compiled, version, then))
        else:
            then()

    def forget(self, grantee: int) -> None:
        if (writer := self._writer) is not None:
            self._try(lambda: writer.forget(grantee))

    def _try(self, write: Callable[[], None]) -> bool:
        try:
            write()
        except OSError as error:
            if self._log_limiter.should_log(None, error.errno, time.monotonic()):
                message = "names in allow lists and policies may not resolve (%s): free space in %s"
                log.error(message, error.strerror, self._table.directory)
            return False
        return True
