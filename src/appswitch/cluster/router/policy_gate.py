"""Keeps a host that joins or restarts out of cluster traffic until it enforces the cluster's policy.

While the gate is closed, the mirror (cluster/mirror.py) exchanges no services, gateways or relay addresses with other
hosts. No connection is possible in either direction, and clients behave as if the host were still down: they fail over,
or `--wait-for` waits. The state is a record in the service table, so it survives a restart of the router.

A host's *head* is the record that names its policy version. The *founder* is a host that starts without other members
to contact ("seeds"). The policy's `[[owner]]` entries reserve names and addresses for certain users and hosts. Whenever
they change, other hosts' rows are checked again, and the mirror omits those that violate them.

On a restart, `up` waits 2 s for a member to answer, and then up to 16 s for the policy.

A first join fails if the policy takes longer. On a restarted host that reaches no member, `policy apply` exits with 3,
because the other hosts have not got the new policy.
"""

import asyncio
import logging
from contextlib import closing, suppress

from appswitch.cluster import policy_heads
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.router.replication import Replication
from appswitch.model.policy.versions import PeerVersion, is_synced
from appswitch.table import changes
from appswitch.table.cluster.records import STANDBY
from appswitch.table.policy import USERS
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds until `up` or `join` stops waiting for the policy. This is less than the supervisor's timeout.
SYNC_TIMEOUT = 16.0
#: Seconds that `up` waits for a first answer from the remembered members.
CONTACT_TIMEOUT = 2.0
#: Seconds between attempts to write into a full table.
_RETRY_INTERVAL = 1.0
#: The kinds of records (small replicated values) that pass a closed gate.
_UNGATED_KINDS = frozenset({policy_heads.HEAD, policy_heads.PIECE, policy_heads.SYNCING, STANDBY, USERS})


class PolicyGate:
    """The gate of this host. `cluster` is the cluster's label. `starting` is False if only the router has restarted."""

    def __init__(
        self,
        table: Table,
        mirror: Mirror,
        replication: Replication,
        verify: policy_heads.VerifyProof,
        cluster: str,
        starting: bool,
    ) -> None:
        self._table = table
        self._mirror = mirror
        self._replication = replication
        self._cluster = cluster
        self._verify = verify
        self._deadline = asyncio.get_running_loop().time() + SYNC_TIMEOUT
        self._changed = asyncio.Event()  # set when `_is_ready` may have a new answer
        self._contacted = asyncio.Event()  # set when there is no more need to wait for a member's first answer
        self._done = asyncio.Event()  # set when the policy is synced and the gate is open
        self._tried_all_seeds = False
        self._is_founding = False
        self._is_starting = starting
        replication.on_written = self._changed.set

    def begin(self, *, has_seeds: bool) -> None:
        """Close the gate if this host must sync first. Call this before anything is gossiped."""
        self._is_founding = self._is_starting and not has_seeds
        if self._is_starting:
            policy_heads.set_syncing(self._table, has_seeds)
        if policy_heads.is_syncing(self._table):
            self._mirror.restrict(_UNGATED_KINDS)
        else:
            self._contacted.set()

    def seeds_tried(self) -> None:
        """Note that every known member has answered or timed out once."""
        self._tried_all_seeds = True
        self._contacted.set()
        self._changed.set()

    async def run(self) -> None:
        """Open the gate when the policy is synced, and keep the table's rows consistent with the policy's owners."""
        await asyncio.gather(self._sync(), self._follow_owners())

    async def _follow_owners(self) -> None:
        loop = asyncio.get_running_loop()
        policy_changed = asyncio.Event()
        with closing(changes.Watcher(self._table.directory, changes.ACCESS)) as watcher:
            while True:
                watcher.clear()  # only between rounds: `changes.wait_until_handled` takes it to mean "done"
                if self._mirror.follow_owners():
                    await self._write_rows()
                    self._changed.set()
                policy_changed.clear()
                loop.add_reader(watcher.fd, policy_changed.set)
                try:
                    await policy_changed.wait()
                finally:
                    loop.remove_reader(watcher.fd)

    async def _write_rows(self) -> None:
        """Write all pending rows, yielding to the loop between batches and retrying while the table is full."""
        while True:
            while self._mirror.write():
                await asyncio.sleep(0)
            if self._mirror.is_written:
                return
            await asyncio.sleep(_RETRY_INTERVAL)
            self._mirror.retry()

    async def _sync(self) -> None:
        loop = asyncio.get_running_loop()
        watcher = self._table.records.watch(policy_heads.HEAD)

        def on_head() -> None:
            watcher.clear()
            self._changed.set()

        loop.add_reader(watcher.fd, on_head)
        try:
            while not self._is_ready():
                await self._changed.wait()
                self._changed.clear()
        finally:
            loop.remove_reader(watcher.fd)
            watcher.close()
        if policy_heads.is_syncing(self._table):
            await self._open()
        self._done.set()

    async def _open(self) -> None:
        """Open the gate, and wait until the rows that were held back are written."""
        while policy_heads.is_syncing(self._table):
            try:
                policy_heads.set_syncing(self._table, False)
            except OSError:  # the run directory is full
                await asyncio.sleep(_RETRY_INTERVAL)
        log.info("the policy is synced: this host now carries cluster traffic")
        self._changed.clear()
        self._replication.unrestrict()
        await self._changed.wait()

    def _is_ready(self) -> bool:
        """Return whether this host's policy is up to date with that of the members it knows."""
        own_head = policy_heads.head_of(self._table)
        if not policy_heads.is_syncing(self._table):
            # A founder's policy must be marked as the cluster's before another host can join.
            return not self._is_founding or own_head.current is None or own_head.cluster == self._cluster
        if not self._replication.has_merged:
            return False
        self._contacted.set()
        if not self._mirror.is_written:
            return False
        heads = policy_heads.cluster_heads(self._table, self._cluster, self._verify)
        peers = [
            PeerVersion(heads[host].current if host in heads else None, policy_heads.is_syncing(self._table, host))
            for host in self._replication.known_hosts()
            if host not in self._replication.incompatible
        ]
        current = own_head.current if own_head.cluster == self._cluster else None
        return is_synced(current, peers, tried_all=self._tried_all_seeds)

    async def wait(self) -> None:
        """Return when the policy is synced, when no member answers, or after a timeout. The gate may stay closed."""
        if not self._is_starting:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CONTACT_TIMEOUT):
                await self._contacted.wait()
            if self._is_founding or self._has_compatible_peer():
                async with asyncio.timeout_at(self._deadline):
                    await self._done.wait()

    def _has_compatible_peer(self) -> bool:
        """Return whether a member has answered, unless all that have are incompatible."""
        known, refused = set(self._replication.known_hosts()), self._replication.incompatible.keys()
        return self._replication.has_merged and not (known and known <= refused)

    async def require(self, started_at: float) -> str | None:
        """Wait until the policy is synced. `SYNC_TIMEOUT` seconds after `started_at` (loop time), return why not."""
        self.seeds_tried()
        try:
            async with asyncio.timeout_at(started_at + SYNC_TIMEOUT):
                await self._done.wait()
        except TimeoutError:
            failure = policy_heads.head_of(self._table).failure
            return failure.text if failure else "did not load it in time: see `appswitch logs`, and try again"
        return None
