"""Decides which connects to a program's localhost may be meant for a URL. `program_urls.py` then reads their request.

That can be so only at a *shared* port: one that is opened for another name, or for another port of the program's own.
Even there, the caller must have looked up such a URL, have one in its command line, or resolve URLs by itself. Any
other connect is an ordinary one to plain `localhost`.

In doubt, the choice depends on the program's own localhost. If that serves the port, the connect is read, so that it
never answers in a URL's place. Otherwise the connect is refused, because clients wait for their server in that way.
"""

from contextlib import suppress
from typing import NamedTuple

from appswitch.features.apps.worker.opened_targets import OpenedTargets
from appswitch.features.apps.worker.waiting_clients import MAX_LEARNED
from appswitch.linux.process import procfs
from appswitch.model.apps.url_names import url_hosts_in
from appswitch.model.routing import localhost_urls
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision, Reach
from appswitch.table.outside import grants
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram
from appswitch.util.limits.bounded_dict import BoundedDict


class _Code(NamedTuple):
    """A process with the sizes of its executable and of its libraries. They change at exec() and dlopen()."""

    pid: str
    executable_size: str
    library_size: str


class UrlConnects:
    def __init__(self, table: Table, targets: OpenedTargets) -> None:
        self._table = table
        self._targets = targets
        #: Whether a listener's server speaks first, by cookie. It probably does not if it has been sent HTTP or TLS.
        self.speaks_first = BoundedDict[int, bool](MAX_LEARNED, evict_all=True)
        #: The results of `_resolves_itself`, because a large process's memory map takes milliseconds to read.
        self._resolvers = BoundedDict[_Code, bool](MAX_LEARNED, evict_all=True)

    def may_retain(self, program: TrappedProgram, port: int, own: Reach) -> bool:
        """Return whether the caller decides how to treat a connect that the program's own localhost would serve."""
        return self._is_shared(program, port) and self._waits_for_request(own)

    def may_be_for_url(self, program: TrappedProgram, thread: int, port: int, own: Decision | Translate) -> bool:
        """Return whether to read a connect's request. `own` is its route as plain `localhost`."""
        if not self._is_shared(program, port):
            return False
        is_served_here = isinstance(own, Reach) and not all(row.remote for row in own.instances)
        if isinstance(own, Reach) and is_served_here and not self._waits_for_request(own):
            return False
        arguments = procfs.command(thread)
        if self._has_url(program, port, url_hosts_in(arguments)):
            return True
        if is_served_here:
            if not arguments or self._has_forgotten_lookups(program):
                return True
        elif isinstance(own, Reach) or localhost_urls.names_plain_localhost(arguments, port):
            return False  # a connection that was accepted here could not go on to another host
        return self._has_url(program, port, self._looked_up(program)) or self._resolves_itself(thread)

    def _waits_for_request(self, own: Reach) -> bool:
        """Return whether a route has a listener on this host whose server is not known to speak first."""
        return not all(row.remote or self.speaks_first.get(row.cookie) for row in own.instances)

    def _is_shared(self, program: TrappedProgram, port: int) -> bool:
        return program.container is None and self._targets.is_shared(port, program.identity)

    def _has_url(self, program: TrappedProgram, port: int, hosts: list[str]) -> bool:
        return any(self._targets.by_url_host(host, port, program.identity) for host in hosts)

    def _looked_up(self, program: TrappedProgram) -> list[str]:
        if not grants.exist(self._table.directory):
            return []
        return list(self._table.grants.at(program.number, localhost_urls.GRANT_ADDRESS).slots)

    def _has_forgotten_lookups(self, program: TrappedProgram) -> bool:
        return grants.exist(self._table.directory) and self._table.grants.has_evicted(program.number)

    def _resolves_itself(self, thread: int) -> bool:
        with suppress(OSError, KeyError):  # the thread has exited
            status = procfs.status(thread)
            code = _Code(status["Tgid"], status["VmExe"], status["VmLib"])
            if code not in self._resolvers:
                self._resolvers[code] = localhost_urls.resolves_localhost_itself(procfs.mapped_files(thread))
            return self._resolvers[code]
        return False
