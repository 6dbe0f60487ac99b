"""Decides which connects to a program's localhost may be meant for a URL. `program_urls.py` then reads their request.

That can be so only at a *shared* port: one that is opened for another name, or for another port of the program's own.
If the program's own localhost serves that port, every connect is read, so that it never answers in a URL's place.
Otherwise a connect to plain `localhost` must still be refused, because clients wait for their server in that way. It is
then accepted only if its caller has looked up such a URL, has one in its command line, or resolves URLs by itself.
"""

from appswitch.features.apps.worker.opened_targets import OpenedTargets
from appswitch.features.apps.worker.waiting_clients import MAX_LEARNED
from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.process import procfs
from appswitch.model.routing import localhost_urls
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision, Reach
from appswitch.table.outside import grants
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram


class UrlConnects:
    def __init__(self, table: Table, targets: OpenedTargets) -> None:
        self._table = table
        self._targets = targets
        #: Whether a listener's server speaks first, by cookie. It probably does not if it has been sent HTTP or TLS.
        self.speaks_first = BoundedDict[int, bool](MAX_LEARNED, evict_all=True)

    def is_read(self, program: TrappedProgram, port: int, own: Reach) -> bool:
        """Return whether a connect that the program's own localhost would serve must name its host first."""
        if not self._is_shared(program, port):
            return False
        return not all(row.remote or self.speaks_first.get(row.cookie) for row in own.instances)

    def may_be_for_url(self, program: TrappedProgram, thread: int, port: int, own: Decision | Translate) -> bool:
        """Return whether to read a connect that `is_read` does not cover. `own` is its route as plain `localhost`."""
        if not self._is_shared(program, port):
            return False
        if isinstance(own, Reach) and not all(row.remote for row in own.instances):
            return False  # its server speaks first
        arguments = procfs.command(thread)
        if self._has_url(program, port, localhost_urls.url_hosts_in(arguments)):
            return True
        if isinstance(own, Reach) or localhost_urls.names_plain_localhost(arguments, port):
            return False  # a connection that was accepted here could not go on to another host
        if self._has_url(program, port, self._looked_up(program)):
            return True
        return localhost_urls.resolves_localhost_itself(procfs.mapped_files(thread))

    def _is_shared(self, program: TrappedProgram, port: int) -> bool:
        return program.container is None and self._targets.is_shared(port, program.identity)

    def _has_url(self, program: TrappedProgram, port: int, hosts: list[str]) -> bool:
        return any(self._targets.by_url_host(host, port, program.identity) for host in hosts)

    def _looked_up(self, program: TrappedProgram) -> list[str]:
        if not grants.exist(self._table.directory):
            return []
        return list(self._table.grants.at(program.number, localhost_urls.GRANT_ADDRESS).slots)
