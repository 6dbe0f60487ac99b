"""The router: the process that represents this host in the cluster.

It gossips the changes to this host's rows of the service table (writers notify it at `router.sock`), and writes other
hosts' rows into the table. Programs do not need it for services that are already known, so it may crash and restart. It
leaves the cluster on SIGTERM, or when the supervisor closes its channel.

Its `ClusterSecurity` (extension.py) decides who is a member. In a secure cluster, that also provides a tunnel, which
carries the programs' traffic and gossip.
"""

import asyncio
import contextlib
import logging
import os
import random
import signal
import socket
from collections.abc import Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

from appswitch import __version__
from appswitch.cluster.gossip import sync_messages, tags
from appswitch.cluster.gossip.member import Member, MemberEvent, MemberState
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.settings import LAN, LOCAL, WAN, NodeSettings
from appswitch.cluster.member_list import SERF
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import Ring
from appswitch.cluster.router import earlier_holds, membership, native_ports, reachability
from appswitch.cluster.router.cluster_keys import ClusterKeys
from appswitch.cluster.router.extension import ClusterSecurity, SecurityContext
from appswitch.cluster.router.failover import Failover
from appswitch.cluster.router.host_queries import HostQueries
from appswitch.cluster.router.joining import ClusterJoiner, JoinError, explain_bind_errors
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Membership
from appswitch.cluster.router.own_address import OwnAddress
from appswitch.cluster.router.policy_gate import PolicyGate
from appswitch.cluster.router.replication import Replication
from appswitch.cluster.router.retries import Retries
from appswitch.cluster.router.return_probes import ReturnProbes
from appswitch.cluster.router.serf import PORT_TAG, SerfMember
from appswitch.cluster.router.supervisor_channel import SupervisorChannel
from appswitch.control.channel import codec, messages, ping
from appswitch.control.channel.codec import Message
from appswitch.control.channel.shortage import ShortageRecovery
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.process import vitals
from appswitch.model.cluster import host_release
from appswitch.table import changes
from appswitch.table.cluster import poke
from appswitch.table.cluster.records import UPGRADING
from appswitch.table.connections.inventory import KernelSocketInventory
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INTERNAL_ERRORS, Counters
from appswitch.util import previous_release, release
from appswitch.util.text.number import whole

log = logging.getLogger("appswitch.router")

_TIMINGS = {"lan": LAN, "wan": WAN, "local": LOCAL}
#: Seconds allowed for announcing that this host leaves. The supervisor waits a little longer.
_LEAVE_TIMEOUT = 2.0
#: Seconds until rows that an earlier router wrote are removed, unless their host has been seen since.
_STALE_ROW_TIMEOUT = 30.0
#: Seconds between updates of the member list.
_POLL_INTERVAL = 1.0
#: Seconds between purges of the state of hosts that left long ago.
_PURGE_INTERVAL = 3600.0
#: Seconds from `trust enforce` to the router's restart, so that replies can be sent first.
_RESTART_DELAY = 0.3
#: Seconds from the start of a join after which it no longer waits for a member to connect back.
_REACHABILITY_DEADLINE = 10.0


class Router:
    """Connects gossip, replication, keys and security."""

    def __init__(
        self,
        control: socket.socket,
        run_dir: str,
        counters: Counters,
        options: messages.StartRouter,
        security_class: type[ClusterSecurity],
        sockets: KernelSocketInventory,
    ) -> None:
        self._sockets = sockets
        self._counters = counters
        self._options = options
        self._settings = Membership.of(options.membership)
        self._table = Table(RunDir(run_dir).table)
        self._stopping = asyncio.Event()
        self._supervisor = SupervisorChannel(control, self._stopping.set)
        self._tasks: set[asyncio.Task[None]] = set()
        settings = self._settings
        count_refusal = partial(counters.add, "rows_refused")
        self._mirror = Mirror(
            self._table,
            settings.name,
            random.getrandbits(32),
            count_refusal,
            self.on_ring_received,
            lambda key, count: self._keys.merge_usage(key, count),
        )
        context = SecurityContext(settings, options.membership_path, options.starting, self._table, self._mirror, self)
        self._security = security_class(context)
        self._network = self._security.network
        self._members = Members(settings, self._table, self._mirror, self._network, self._supervisor.send)
        # If only the router has restarted, the others are probably alive: they get time to answer first.
        self._members.lists_absent = options.starting
        self._replication = Replication(
            self._mirror, self._members.others, count_refusal, self.spawn, self._on_member_change
        )
        self._gate = PolicyGate(
            self._table, self._mirror, self._replication, self._security.verify_policy, settings.label, options.starting
        )
        self._joiner = ClusterJoiner(
            settings, self._members, self._network, self._replication, self._gate, self.spawn, list(settings.seeds)
        )
        self._keys: ClusterKeys = ClusterKeys(
            settings, self._table, self._mirror, self._members, self._replication, self._supervisor.send
        )
        self._own_address = OwnAddress(settings)
        self._reachability = reachability.Reachability(self._members, self._own_address, self._supervisor.send)
        self._earlier_holds = earlier_holds.EarlierHolds(self._table, self._members)
        self._return_probes = ReturnProbes(RunDir(run_dir), self._members, self._mirror.replica, sockets)
        self._serf = self._create_serf_member()
        #: Whether gossip has started.
        self._is_gossiping = False
        #: Whether programs' traffic uses the tunnel.
        self._is_encrypting = False
        #: Whether a write of the member list is scheduled. One write covers all members that a join reports.
        self._is_write_scheduled = False
        self._shortage = ShortageRecovery(asyncio.get_running_loop().call_later, log, self._request_restart)

    # Starting and stopping

    async def run(self, run_dir: RunDir) -> None:
        """Join the cluster and run until asked to stop, then leave it."""
        asyncio.get_running_loop().set_exception_handler(self._on_loop_error)
        changes.retry_wakes_with(asyncio.get_running_loop().call_later)
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._stopping.set)
        try:
            await self._start_gossip(HostQueries(run_dir, self._settings.name, self._security))
        except (JoinError, SwitchError) as error:
            if self._options.must_join:
                self._table.forget_cluster()
            self._supervisor.send(messages.JoinFailed(str(error)))
            log.error("this host cannot be a member of the cluster: %s", error)
            return
        if not self._stopping.is_set():
            self._report_address()
            self._start_tasks(f"{run_dir}/{poke.SOCKET_NAME}")
            self._watch_connections(run_dir)
            self.on_trust_changed(removed_names=[])
            await self._gate.wait()
            self._write_members()
            await self._earlier_holds.begin(self.spawn)
            self._supervisor.send(messages.Joined())
            await self._stopping.wait()
        log.info("leaving the cluster")
        self._replication.announce()  # tell the others whether programs keep running on standby
        await self._security.before_leaving()
        leaving = [self._serf.leave(_LEAVE_TIMEOUT)] if self._serf else []
        if not self._security.has_running_clone():  # otherwise the other machine stays under this name
            leaving.append(self._members.node.leave(_LEAVE_TIMEOUT))
        await asyncio.gather(*leaving)
        await self._security.after_leaving()

    async def _start_gossip(self, host_queries: HostQueries) -> None:
        """Find this host's address, listen, and join if that is required. Raises JoinError or SwitchError."""
        own_address = self._own_address
        settings = self._settings
        options = self._options
        self._security.prepare()
        await own_address.find(wait=lambda: not options.must_join and not self._stopping.is_set())
        await self._secure_gossip()
        tunnel_address = self._network.gossip_address()
        address = (tunnel_address or own_address.here.address, settings.gossip_port)
        node = Node(
            NodeSettings(
                name=settings.name,
                bind=address if tunnel_address else (own_address.wildcard, settings.gossip_port),
                advertise=address,
                label=settings.label,
                keys=self._keys.gossip_keys(),
                admits=self._security.admits,
                join_refusal=_join_refusal,
                is_restarting=lambda name: self._table.records.get(UPGRADING, "", name) is True,
                meta=self._meta(),
                timings=_TIMINGS[settings.timings],
            ),
            self._replication,
            rng=random.Random(),
            counters=self._counters.add,
            versioned_state=self._replication,
            answerer=partial(self._answer_query, host_queries),
        )
        self._replication.node = node
        self._members.node = node
        self._gate.begin(has_seeds=any(seed != address for seed in self._joiner.seeds))
        self._replication.begin()
        self.spawn(self._gate.run())
        async with contextlib.AsyncExitStack() as undo:
            with explain_bind_errors(address[1], "perhaps another switch on this host: choose one with --gossip-port"):
                await node.start()
            undo.push_async_callback(node.close)
            self._is_gossiping = True
            self._keys.node = node
            self._supervisor.set_handler(self._on_message)
            await host_queries.open(node)
            if self._serf is not None:
                hint = "perhaps a Serf agent on this host: choose one with --serf-port"
                with explain_bind_errors(self._serf.port, hint):
                    await self._serf.start(own_address.here.address, own_address.wildcard)
                undo.push_async_callback(self._serf.node.close)
            if options.must_join:
                undo.push_async_callback(self._abandon_join)
                await self._join(list(settings.seeds), rejoin=options.rejoin)
            undo.pop_all()

    async def _join(self, seeds: list[membership.Address], *, rejoin: bool) -> None:
        """Join, and check that the members can connect back, so that the command can warn. Raises JoinError."""
        deadline = asyncio.get_running_loop().time() + _REACHABILITY_DEADLINE
        await self._joiner.join(seeds, rejoin=rejoin)
        if self._network.gossip_address() is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await self._reachability.check(seeds)

    async def _answer_query(self, host_queries: HostQueries, source: str, question: bytes) -> bytes:
        if question.startswith(reachability.MARKER):
            return await self._reachability.answer(question, source)
        if question == earlier_holds.QUESTION:
            return earlier_holds.answer(self._table)
        return await host_queries.answer(question)

    async def _secure_gossip(self) -> None:
        """Get any certificate and tunnel that this host needs, and drop the rows of non-members. Raises SwitchError."""
        if (ring := await self._security.obtain_credentials()) is not None:
            self._keys.adopt(ring)
        await self._security.open(self._own_address.wildcard)
        if self._network.gossip_address() is None:
            return
        self._joiner.seeds = self._network.seeds(self._joiner.seeds)
        self._security.sign_rows(self._on_forged_rows)
        for host in self._table.hosts():
            if not ((relay := self._table.relay(host)) and self._security.admits(host, relay.address[0])):
                self._replication.expel(host)

    def _on_forged_rows(self, host: str, signature: bytes) -> None:
        self._counters.add("rows_refused")
        # During a conversion, the last hosts to restart still send unsigned rows.
        level = logging.WARNING if signature else logging.DEBUG
        log.log(level, "rejected rows of host %s, which it has not signed", host)

    async def _abandon_join(self) -> None:
        """Leave again if a join failed after the cluster had accepted this host."""
        if self._replication.has_merged:
            await self._members.node.leave(_LEAVE_TIMEOUT)

    def _meta(self) -> bytes:
        """Return the tags that gossip advertises for this host: its release, its features and its Serf port."""
        serf = {PORT_TAG: str(self._serf.port)} if self._serf else {}
        own_release = {host_release.VERSION_TAG: __version__, host_release.NUMBER_TAG: str(release.NUMBER)}
        return tags.pack(own_release | sync_messages.TAG | previous_release.GOSSIP_TAGS | serf)

    def _create_serf_member(self) -> SerfMember | None:
        settings = self._settings
        if settings.serf is None:
            return None
        return SerfMember(
            settings.serf,
            settings.name,
            settings.label,
            _TIMINGS[settings.timings],
            self._counters.add,
            lambda keys: self._supervisor.send(messages.SerfKeysChanged(keys)),
            partial(self._members.listing.changed, kind=SERF),
        )

    def _serf_addresses(self) -> list[tuple[str, int]]:
        """Return the Serf addresses of the other hosts that are members of the Serf cluster."""
        return [
            (address, port)
            for member in self._members.others()
            if (port := whole(tags.unpack(member.meta).get(PORT_TAG, ""), 1, 65535)) is not None
            for address, _ in self._members.addresses([member])
        ]

    def _start_tasks(self, poke_path: str) -> None:
        """Start watching the table (writers notify the socket `poke_path`), this host's addresses and the members."""
        loop = asyncio.get_running_loop()
        pokes = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(poke_path)
        pokes.bind(poke_path)
        loop.add_reader(pokes, self._on_poke, pokes)
        members = self._members
        self._own_address.watch(
            lambda: members.addresses(members.others()) or list(self._settings.seeds), self._on_address_change
        )
        self._replication.announce()  # the changes that were made while no router ran
        self.spawn(self._poll_members())
        self.spawn(self._purge_hosts())
        ports = native_ports.NativePorts(self._table, lambda: self.here.address)
        self._replication.before_broadcast = ports.on_rows_changed
        self.spawn(ports.keep_published())
        if self._options.rejoin or not self._options.must_join:
            self.spawn(self._joiner.reconnect())
        else:
            self._gate.seeds_tried()
        self.spawn(Retries(members, self.spawn, self._replication.announce).run(self._stopping))
        self.spawn(self._keys.keep_rotating(self._joiner.is_isolated))
        if self._network.gossip_address() is None:
            self.spawn(self._reachability.keep_checking())
        self._security.start_tasks()
        if self._serf is not None:
            self.spawn(self._serf.keep_joined(self._serf_addresses))
        loop.call_later(_STALE_ROW_TIMEOUT, self._replication.drop_stale_rows)
        loop.call_later(_STALE_ROW_TIMEOUT, self._members.listing.drop_inherited)
        loop.call_later(_TIMINGS[self._settings.timings].forget_dead, members.expire_absent)

    def _watch_connections(self, run_dir: RunDir) -> None:
        """Start the tasks that end the connections with programs that are gone."""
        members, replica, sockets = self._members, self._mirror.replica, self._sockets
        self.spawn(self._return_probes.run())
        if grace := self._options.failover_grace:
            self.spawn(Failover(run_dir, self._table, members, replica, sockets, grace, self._settings.label).run())

    def _on_poke(self, pokes: socket.socket) -> None:
        self._replication.on_poke(pokes)
        self._security.on_table_change()

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine in the background, and log its exception if it raises one."""
        task = asyncio.get_running_loop().create_task(self._log_exceptions(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _log_exceptions(self, work: Coroutine[Any, Any, object]) -> None:
        try:
            await work
        except Exception as error:
            log.exception("error in the router; continuing")
            if vitals.is_shortage(error):
                self._shortage.schedule()
            else:
                self._counters.add(INTERNAL_ERRORS)

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if not vitals.is_shortage(error := context.get("exception")):
            loop.default_exception_handler(context)
        elif "socket" in context:  # asyncio accepts connections again by itself
            log.warning("%s: %s", context["message"], error)
        else:
            self._shortage.schedule()

    def _request_restart(self) -> None:
        """Have this process replaced, because a task that has failed does not run again."""
        log.warning("the router restarts to do what it has missed without file descriptors")
        self._supervisor.send(messages.RestartRouter())

    # Messages to and from the supervisor

    def _report_address(self) -> None:
        """Send the address that other hosts connect to: the tunnel's, once traffic is encrypted."""
        here = self._own_address.here
        if tunnel_address := self._network.traffic_address():
            here = membership.HostAddresses(tunnel_address, tunnel_address)
            self._is_encrypting = True
            self._supervisor.send(messages.Secured())
        self._supervisor.send(messages.AddressChanged(here.address, here.bind))

    def _on_address_change(self) -> None:
        self._report_address()
        if address := self._own_address.here.address:
            if self._network.gossip_address() is None:
                self._members.node.set_address(address)
            self._security.on_address_change()
            if self._serf is not None:
                self.spawn(self._serf.node.move(address))
            self._replication.announce()

    def _on_message(self, message: Message) -> None:
        match message:
            case messages.HealthPing():
                self._supervisor.send(ping.answer())
            case messages.Join(seeds, rejoin, token):
                self.spawn(self._answer_join(seeds, token, rejoin=rejoin))
            case messages.RingApplied(ring):
                self._keys.on_confirmed(Ring.of(ring))
            case messages.SetTunnelOptions(mtu, ports):
                self._settings = replace(self._settings, tunnel_mtu=mtu, tunnel_ports=ports)
            case messages.KeyRequest():
                self.spawn(self._keys.answer(message, self._security))
            case messages.Release():
                self.spawn(self._answer_release(message))
            case messages.TrustRequest():
                self.spawn(self._answer_trust(message))

    async def _answer_join(self, seeds: list[tuple[str, int]], token: str, *, rejoin: bool) -> None:
        try:
            if token and await self._security.use_token(token):
                return  # the next router completes the join
            if error_text := self._security.removal_error():
                raise JoinError(error_text)
            await self._join(seeds, rejoin=rejoin)
            self._supervisor.send(messages.Joined())
        except (JoinError, SwitchError) as error:
            self._supervisor.send(messages.JoinFailed(str(error)))

    async def _answer_release(self, message: messages.Release) -> None:
        reply: dict[str, Any] = {"ok": False, "error": "the router has failed: see `appswitch logs`"}
        try:
            reply = {"ok": True, "result": await self._security.release_reservations(message)}
        except SwitchError as error:
            reply["error"] = str(error)
        finally:
            self._supervisor.send(messages.KeyReply(message.number, reply))

    async def _answer_trust(self, message: messages.TrustRequest) -> None:
        request = message.request
        names = [member.name for member in self._members.all() if member.state != MemberState.LEFT]
        reply: dict[str, Any] = {"ok": False, "error": "the router has failed: see `appswitch logs`"}
        try:
            if request.get("action") == "remove" and request.get("may_forget") and not self._security.has_certificate():
                name = request.get("name", "")
                self._members.forget(name)
                reply = {"ok": True, "result": {"name": name, "forgotten": True}}
            else:
                reply = await self._security.answer_trust(request, names)
            self._write_members()
        except SwitchError as error:
            reply = {"ok": False, "error": str(error)}
        finally:
            self._supervisor.send(messages.KeyReply(message.number, reply))

    # The interface `extension.RouterInterface`

    @property
    def here(self) -> membership.HostAddresses:
        return self._own_address.here

    @property
    def settings(self) -> Membership:
        return self._settings

    @property
    def ring(self) -> Ring:
        return self._keys.changes.ring

    def on_ring_received(self, ring: Ring) -> None:
        self._keys.changes.merge_ring(ring)

    def live_names(self) -> list[str]:
        return [member.name for member in self._members.others()] if self._is_gossiping else []

    def left_names(self) -> list[str]:
        members = self._members.node.members() if self._is_gossiping else []
        return [member.name for member in members if member.state == MemberState.LEFT]

    def on_trust_changed(self, removed_names: list[str]) -> None:
        """Expel removed members and follow the stage of trust. Once it is enforced, restart to gossip in the tunnel."""
        if not self._is_gossiping or not self._security.has_certificate():
            return
        for name in removed_names:
            self._members.node.expel(name)
            self._replication.expel(name)
        if self._network.traffic_address() and not self._is_encrypting:
            self._report_address()
        if self._network.needs_restart():
            asyncio.get_running_loop().call_later(_RESTART_DELAY, self._supervisor.send, messages.RestartRouter())
        self._write_members()

    def on_reenrolled(self) -> None:
        self._supervisor.send(messages.Reenrolled())

    # Members

    def _on_member_change(self, member: Member, event: MemberEvent) -> None:
        if event is not MemberEvent.UPDATED:
            self._members.listing.changed(member.name)
            self._return_probes.on_member_change(member.name)
        self._keys.changes.recheck()
        self._earlier_holds.on_member_change()
        if not self._is_write_scheduled:
            self._is_write_scheduled = True
            asyncio.get_running_loop().call_soon(self._write_members)

    async def _poll_members(self) -> None:
        while not self._stopping.is_set():
            self._write_members()
            self._security.publish_status()
            await asyncio.sleep(_POLL_INTERVAL)

    async def _purge_hosts(self) -> None:
        """Drop the state of hosts that gossip has forgotten, or new hosts would eventually exceed the limit."""
        while True:
            await asyncio.sleep(_PURGE_INTERVAL)
            self._mirror.forget_all_but({member.name for member in self._members.node.members()})

    def _write_members(self) -> None:
        self._is_write_scheduled = False
        self._members.write(self._serf.node.members() if self._serf is not None else ())
        with contextlib.suppress(OSError):  # the table is full: the next call retries
            self._table.policy.set_refused_hosts(self._replication.incompatible)


def _join_refusal(name: str, meta: bytes) -> str | None:
    """Return why a host with this gossip metadata may not join, or None."""
    if not (refused := host_release.incompatible({name: host_release.number_in(tags.unpack(meta))})):
        return None
    refusal = host_release.join_refusal(name, refused[name])
    log.warning("refused a join: %s", refusal)
    return refusal


def run(
    control: socket.socket,
    run_dir: str,
    counters: Counters,
    security_class: type[ClusterSecurity],
    sockets: KernelSocketInventory,
) -> NoReturn:
    """Run the router in this process, and exit when it stops."""
    control.setblocking(True)
    try:
        message = codec.receive(control)
    except EOFError:
        raise SystemExit(0) from None
    assert isinstance(message, messages.StartRouter)
    control.setblocking(False)

    async def main() -> None:
        await Router(control, run_dir, counters, message, security_class, sockets).run(RunDir(run_dir))

    asyncio.run(main())
    raise SystemExit(0)
