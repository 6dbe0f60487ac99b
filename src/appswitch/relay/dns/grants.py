"""Grants the addresses in a DNS answer to the program that asked, before it gets the answer (`table.outside.grants`).

Programs without an allow list get grants too, because a later policy may name what they have resolved and cached.
"""

import logging
import time
from collections.abc import Callable
from functools import lru_cache, partial

from appswitch.dns import addresses
from appswitch.dns import message as dns
from appswitch.dns.forward import OnAnswer, Stats
from appswitch.linux.events.timers import Callback, Timers
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model import domains
from appswitch.model.address import is_any, is_loopback, pack, unpack
from appswitch.model.containers.container import DOCKER_DNS, Container
from appswitch.model.policy import by_name
from appswitch.model.routing import localhost_urls
from appswitch.model.routing.egress import span_of
from appswitch.relay.dns.filtering import has_allow_list, is_listed
from appswitch.relay.program import RelayProgram
from appswitch.table import compiled
from appswitch.table.outside import grants
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.store import Table
from appswitch.util.limits.log_limiter import LogLimiter

log = logging.getLogger("appswitch.relay")

_COMPILER_POLL_INTERVAL = 0.005


def is_trusted(table: Table, asker: RelayProgram, server: bytes | None, name: str) -> bool:
    """Return whether a query to `server` goes to a resolver that the program cannot have chosen, and does not control.

    A container may query any server, and may edit the resolv.conf that it restarts with. So only the resolvers of its
    engine's settings count. The author of those settings also writes its allow list, but not the policy. For a name in
    the policy, and without a list, only a Kubernetes Service and Docker's own server therefore count.
    """
    container = asker.container
    if container is None:
        return True
    if container.is_own_upstream:
        return False
    resolvers = [pack(each.partition("%")[0]) for each in container.resolvers]
    if asker.has_engine_names and server is not None:
        if unpack(server) not in container.resolvers:
            return False
        resolvers = [server]
    is_for_list = asker.restriction is not None and not by_name.is_named(table.policy.access(), name)
    return all(_is_trusted_resolver(table, container, each, is_for_list=is_for_list) for each in resolvers)


def _is_trusted_resolver(table: Table, container: Container, address: bytes, *, is_for_list: bool) -> bool:
    given = container.given_resolvers
    if given is not None and unpack(address) not in given:
        return False
    if unpack(address) == DOCKER_DNS:
        return not container.in_pod
    if table.cluster_ips.has(address, DNS_PORT):
        return True
    if given is None or not is_for_list or is_loopback(address) or is_any(address):
        return False
    # At a container's address, the server may be the asker itself or one of its replicas.
    return table.engine_namespaces.at(address, table.engine_namespaces.of(container)) is None


def needs_grant(table: Table, asker: RelayProgram, name: str) -> bool:
    """Return whether the host's resolvers must answer for a name, in place of a container's that is not trusted."""
    if asker.restriction is not None and (not asker.engine_first or is_listed(asker, name)):
        return True
    return by_name.is_named(table.policy.access(), name)


def _addresses_to_grant(name: str, answer: bytes) -> list[bytes]:
    try:
        found = addresses.of_answer(answer)
    except dns.MalformedDns:
        return []
    return found if found and domains.is_name(name) else []


@lru_cache(maxsize=64)
def _reused_grant(question: bytes, body: bytes) -> tuple[str, list[bytes]]:
    """Return the name and the addresses to grant, given a query without its header and its answer without the ID."""
    name = addresses.name_text(dns.question(bytes(dns.HEADER.size) + question).labels)
    return name, _addresses_to_grant(name, bytes(2) + body)


class DnsGrants:
    def __init__(
        self, timers: Timers, table: Table, virtual_range: str, stats: Stats, on_eviction: Callback = lambda: None
    ) -> None:
        """`on_eviction` is called before grants are removed to make room for others."""
        self._on_eviction = on_eviction
        self._stats = stats
        self._timers = timers
        self._table = table
        self._virtual_range = span_of(virtual_range)
        self._log_limiter = LogLimiter()
        self._writer: GrantWriter | None = None
        if grants.exist(table.directory):
            # This writer is not kept, because the supervisor may still restore the grants of adopted programs.
            self._try(lambda: GrantWriter(table.grants).keep_only(table.grantees()))

    def _open(self) -> GrantWriter:
        self._writer = self._writer or GrantWriter(self._table.grants, self._note_eviction)
        return self._writer

    def _note_eviction(self, count: int) -> None:
        self._stats.add("grants_evicted", count)
        self._on_eviction()

    def grant_and_deliver(
        self, program: int, grantee: int, name: str, query: bytes, deliver: OnAnswer, answer: bytes
    ) -> None:
        """Deliver an answer of the host's resolvers. It becomes an error if a grant that matters cannot be stored."""
        found = _addresses_to_grant(name, answer)
        is_stored = not found or self._try(lambda: self._open().add(grantee, name, found))
        if is_stored or not (
            has_allow_list(self._table, program) or by_name.is_named(self._table.policy.access(), name)
        ):
            self._open_for_kernel(found, partial(deliver, answer))
        else:
            deliver(dns.error(query, dns.SERVFAIL))

    def renew(self, grantee: int, query: bytes, answer: bytes) -> bool:
        """Grant the addresses of a reused answer again, as they may have been evicted. Return False on failure."""
        name, found = _reused_grant(query[dns.HEADER.size :], answer[2:])
        return not found or self._try(lambda: self._open().add(grantee, name, found))

    def grant_url_host(self, grantee: int, name: str) -> None:
        """Record that a program has looked up a name below `localhost`, to which it may connect next."""
        if domains.is_name(name):
            self._try(lambda: self._open().add(grantee, name, [localhost_urls.GRANT_ADDRESS]))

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
        if grants.exist(self._table.directory):
            self._try(lambda: self._open().forget(grantee))

    def _try(self, write: Callable[[], None]) -> bool:
        try:
            write()
        except OSError as error:
            if self._log_limiter.should_log(None, error.errno, time.monotonic()):
                message = "names in allow lists and policies may not resolve (%s): free space in %s"
                log.error(message, error.strerror, self._table.directory)
            return False
        return True
