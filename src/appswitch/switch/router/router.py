"""The router: one process that is this host's member of the cluster.

It tells the others what changes in this host's rows of the table (writers poke it at `router.sock`), and writes the
others' rows here. Programs need it for nothing that is known already: it may die and come back.

The end of the control socket, and SIGTERM, make it leave the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import signal
import socket
from collections.abc import Coroutine
from functools import partial
from typing import Any, NoReturn

from appswitch import __version__
from appswitch.channel import codec, messages
from appswitch.channel.codec import Message
from appswitch.cluster import keys
from appswitch.cluster.key_usage import KeyUsage
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import KeyRefused, Ring
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.gossip import queries, sync_messages, tags
from appswitch.gossip.member import Event, Member, State
from appswitch.gossip.node import Node
from appswitch.gossip.settings import LAN, LOCAL, WAN, NodeSettings
from appswitch.model import tunnel
from appswitch.model.event import of_keys
from appswitch.switch import membership
from appswitch.switch.member_list import SERF, VERSION
from appswitch.switch.membership import Membership
from appswitch.switch.router.host_queries import HostQueries
from appswitch.switch.router.joining import Failure, Unreachable, join, listening, reconnect
from appswitch.switch.router.key_changes import KeyChanges
from appswitch.switch.router.key_renewal import KeyRenewal
from appswitch.switch.router.members import Members
from appswitch.switch.router.own_address import OwnAddress
from appswitch.switch.router.policy_gate import PolicyGate
from appswitch.switch.router.replication import Replication
from appswitch.switch.router.secure.identity import removed
from appswitch.switch.router.secure.trust import Trust
from appswitch.switch.router.serf import PORT_TAG, SerfMember
from appswitch.table import events, poke
from appswitch.table.counters import Counters
from appswitch.table.store import Table
from appswitch.text.number import whole
from appswitch.trust.ledger import ENCRYPTING
from appswitch.trust.row_signatures import RowSignatures

log = logging.getLogger("appswitch.router")

_TIMINGS = {"lan": LAN, "wan": WAN, "local": LOCAL}
#: Seconds to tell the others that we go; the supervisor waits a little longer.
_FAREWELL = 2.0
#: Seconds until the rows of hosts that this router has never heard of go: another's before it wrote them.
_INHERITANCE = 30.0
#: Seconds between looks at the members' states.
_LOOK = 1.0
#: Seconds between looks for what hosts have told that are long gone.
_FORGET = 3600.0
#: Seconds from the enforcement of trust to the restart, for replies to leave.
_RESTART_DELAY = 0.3
#: Seconds.
_JOIN_RETRY_TIMEOUT = 6.0


class Router:
    """Everything happens in one asyncio loop."""

    def __init__(self, control: socket.socket, run_dir: str, counters: Counters, message: messages.StartRouter) -> None:
        self._control, self._counters = control, counters
        self._settings = Membership.of(message.membership)
        self._seeds = list(self._settings.seeds)
        self._must_join, self._rejoining = message.must_join, message.rejoin
        self._run_dir = RunDir(run_dir)
        self._table = Table(self._run_dir.table)
        self._path = f"{run_dir}/{poke.NAME}"
        self._refuse = partial(counters.add, "rows_refused")
        name = self._settings.name
        self._mirror = Mirror(
            self._table,
            name,
            random.getrandbits(32),
            self._refuse,
            self.heard_ring,
            lambda key, count: self._key_renewal.heard(key, count),
        )
        self._memory, self._is_starting = message.memory, message.starting
        self._trust = Trust(self._settings, message.memory, self._table, self)
        self._members = Members(self._settings, self._table, self._mirror, self._trust, self._tell)
        # If only the router has restarted, the others are probably alive: they get time to answer first.
        self._members.lists_absent = message.starting
        self._key_names = self._settings.ring.names
        wear = KeyUsage(self._settings.wear)
        self._key_changes = KeyChanges(self._settings.ring, self._use, self._mirror.rings, self._members.all, wear)
        self._key_renewal = KeyRenewal(
            wear,
            self._key_changes,
            sealed=lambda: self._node.sealed,
            hosts=lambda: sum(member.state != State.LEFT for member in self._node.members()),
            apart=lambda: bool(self._seeds) and not self._members.others(),
            keep=lambda counts: self._tell(messages.WearChanged(counts)),
            tell=lambda key, count: self._replication.spread(self._mirror.set_wear(key, count)),
        )
        self._own_address = OwnAddress(self._settings)
        #: Whether the gossip has started, whether it is in the tunnel, and whether programs' traffic is.
        self._is_gossiping = self._is_in_tunnel = self._is_encrypting = False
        #: The supervisor's messages that wait for the gossip to start.
        self._pending: list[Message] = []
        self._host_queries = HostQueries(self._run_dir, name, self._trust)
        self._serf = self._in_serf()
        self._ending = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._replication = Replication(
            self._mirror, self._members.others, self._refuse, self.start, self._member_changed
        )
        self._gate = PolicyGate(self._table, self._mirror, self._replication, self._settings.label, message.starting)
        self._node: Node

    # life ------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Be a member until told to end."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._ending.set)
        loop.add_reader(self._control, self._on_control)
        try:
            await self._begin()
        except (Failure, SwitchError) as error:
            if self._must_join:
                self._table.forget_cluster()
            self._tell(messages.JoinFailed(str(error)))
            log.error("this host cannot be a member of the cluster: %s", error)
            return
        if not self._ending.is_set():
            self._told_node()
            self._serve(loop)
            self.trust_changed([])
            await self._gate.wait()
            self._list()
            self._tell(messages.Joined())
            await self._ending.wait()
        log.info("leaving the cluster")
        self._replication.announce()  # whether programs stay on standby
        await asyncio.gather(*(one.leave(_FAREWELL) for one in (self._node, self._serf) if one is not None))
        if self._trust.member is not None and not os.path.lexists(self._memory):
            await self._trust.member.leave()

    async def _begin(self) -> None:
        """Find the address, start the gossip, and join if we must. Failure; SwitchError: there is no address."""
        where, settings = self._own_address, self._settings
        await where.find(wait=lambda: not self._must_join and not self._ending.is_set())
        await self._secure()
        secure = self._trust.enforced
        address = (secure.identity.host.address if secure else where.here.address, settings.gossip_port)
        self._node = Node(
            NodeSettings(
                name=settings.name,
                bind=address if secure else (where.any, settings.gossip_port),
                advertise=address,
                label=settings.label,
                keys=_gossip_keys(self.ring),
                admits=secure.admits if secure else lambda name, address: True,
                meta=self._meta(),
                timings=_TIMINGS[settings.timings],
            ),
            self._replication,
            rng=random.Random(),
            counters=self._counters.add,
            ledger=self._replication,
            answerer=self._host_queries.answer,
        )
        self._replication.node = self._members.node = self._node
        self._gate.begin(has_seeds=any(seed != address for seed in self._seeds))
        self._replication.begin()
        self.start(self._gate.run())
        async with contextlib.AsyncExitStack() as undo:
            with listening(address[1], "perhaps another switch on this host: choose one with --gossip-port"):
                await self._node.start()
            undo.push_async_callback(self._node.close)
            self._is_gossiping = True
            while self._pending:
                self._handle(self._pending.pop(0))
            await self._host_queries.open(self._node)
            if self._serf is not None:
                with listening(self._serf.port, "perhaps a Serf agent on this host: choose one with --serf-port"):
                    await self._serf.start(where.here.address, where.any)
                undo.push_async_callback(self._serf.close)
            if self._must_join:
                undo.push_async_callback(self._abandon_join)
                await self.join(self._seeds, rejoin=self._rejoining)
            undo.pop_all()

    async def _secure(self) -> None:
        """Have this host's certificate and tunnel, if its cluster is secure. Raises SwitchError."""
        if (ring := await self._trust.obtain(starting=self._is_starting)) is not None:
            self._key_changes.ring, self._key_names = ring, ring.names
            self._tell(messages.RingChanged(ring.document()))
        await self._trust.open(self._own_address.any, wait=self._is_starting)
        if (secure := self._trust.enforced) is None:
            return
        if self._is_starting and not secure.identity.is_member:
            raise SwitchError(removed(secure.identity))
        self._is_in_tunnel, self._seeds = True, secure.seeds()
        self._mirror.replica.signatures = RowSignatures(secure.identity.signer, secure.key_of, self._on_forged_rows)
        self._mirror.replica.starts = secure.ledger.announcements(secure.identity.host.key)
        for host in self._table.hosts():
            if not ((relay := self._table.relay(host)) and secure.admits(host, relay.address[0])):
                self._replication.expel(host)

    def _on_forged_rows(self, host: str, signature: bytes) -> None:
        self._refuse()
        # During a conversion, the last hosts to restart still send unsigned rows.
        log.log(
            logging.WARNING if signature else logging.DEBUG, "rejected rows of host %s, which it has not signed", host
        )

    async def _abandon_join(self) -> None:
        """Leave no trace of a join that failed after the cluster had accepted this host."""
        if self._replication.has_merged:
            await self._node.leave(_FAREWELL)

    def _meta(self) -> bytes:
        serf = {PORT_TAG: str(self._serf.port)} if self._serf else {}
        return tags.pack({VERSION: __version__} | sync_messages.TAG | queries.TAG | serf)

    def _in_serf(self) -> SerfMember | None:
        settings, of = self._settings, self._settings.serf
        if of is None:
            return None

        def rekeyed(found: tuple[bytes, ...]) -> None:
            self._tell(messages.SerfKeysChanged(found))

        timings, count, changed = (
            _TIMINGS[settings.timings],
            self._counters.add,
            partial(self._members.listing.changed, kind=SERF),
        )
        return SerfMember(of, settings.name, settings.label, timings, count, rekeyed, changed)

    def _hosts_in_serf(self) -> list[tuple[str, int]]:
        found = (
            (member, whole(tags.unpack(member.meta).get(PORT_TAG, ""), 1, 65535)) for member in self._members.others()
        )
        return [
            (place[0], port)
            for member, port in found
            if port is not None
            for place in self._members.addresses([member])
        ]

    async def join(self, seeds: list[tuple[str, int]], *, rejoin: bool) -> None:
        """Get into the cluster by one of these. Failure says why not. With `rejoin`, all of them may be down."""
        began = asyncio.get_running_loop().time()
        if self._is_in_tunnel and self._trust.member is not None:
            seeds = self._trust.member.seeds()
        try:
            if await self._contact(seeds, retry=self._is_in_tunnel and not rejoin):
                self._replication.announce()
                await self._gate.require(began)
        except Unreachable:
            if not rejoin and self._is_in_tunnel:
                port = tunnel.port_beside(self._settings.gossip_port)
                raise Failure(
                    f"no member answers through the tunnel: allow UDP to port {port} of the hosts, and all input on "
                    f"{tunnel.DEVICES}, then repeat this"
                ) from None
            if not rejoin:
                raise
            if new := [seed for seed in seeds if seed not in self._seeds]:
                self._seeds = [*self._seeds, *new]
                self.start(reconnect(self._node, new, self._replication.announce))

    async def _contact(self, seeds: list[tuple[str, int]], *, retry: bool) -> bool:
        """Raises Failure. `retry`: wait for WireGuard's third handshake. It repeats a lost one after 5 s."""
        if retry:
            with contextlib.suppress(Unreachable):
                return await join(self._node, seeds, self._settings.name)
            return await join(self._node, seeds, self._settings.name, _JOIN_RETRY_TIMEOUT)
        return await join(self._node, seeds, self._settings.name)

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        """Attend to the table, the host's addresses and the members from now on."""
        pokes = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        try:
            os.unlink(self._path)
        except FileNotFoundError:
            pass
        pokes.bind(self._path)
        loop.add_reader(pokes, self._replication.on_poke, pokes)
        self._own_address.watch(lambda: self._members.addresses() or list(self._settings.seeds), self._moved)
        self._replication.announce()  # what changed while nobody was there to be poked
        self.start(self._look())
        self.start(self._forget())
        self.start(self._keep_trying())
        self.start(self._key_renewal.run())
        self.start(self._trust.watch())
        if self._serf is not None:
            self.start(self._serf.keep_joined(self._hosts_in_serf))
        loop.call_later(_INHERITANCE, self._replication.disinherit)
        loop.call_later(_INHERITANCE, self._members.listing.disinherit)
        loop.call_later(_TIMINGS[self._settings.timings].forget_dead, self._members.absent.forget)

    async def _keep_trying(self) -> None:
        """Reach the cluster that we were in; from then on the gossip sees to it."""

        def attempted() -> None:
            self._members.lists_absent = True
            self._gate.seeds_tried()
            self._replication.announce()

        if self._rejoining or not self._must_join:
            await reconnect(self._node, self._seeds, attempted)
        self._gate.seeds_tried()

    def start(self, work: Coroutine[Any, Any, object]) -> None:
        task = asyncio.get_running_loop().create_task(self._guard(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _guard(self, work: Coroutine[Any, Any, object]) -> None:
        try:
            await work
        except Exception:
            self._counters.add("faults")
            log.exception("error in the router; continuing")

    # the supervisor --------------------------------------------------------------------------------------

    def _tell(self, message: Message) -> None:
        try:
            codec.send(self._control, message)
        except OSError as error:
            log.error("cannot reach the supervisor: %s", error)

    def _told_node(self) -> None:
        here, member = self._own_address.here, self._trust.member
        if member is not None and member.ledger.stage >= ENCRYPTING:
            here, self._is_encrypting = (
                membership.Here(member.identity.host.address, member.identity.host.address),
                True,
            )
            self._tell(messages.Secured())
        self._tell(messages.AddressChanged(here.address, here.bind))

    def _moved(self) -> None:
        """This host's address has changed, or has gone."""
        self._told_node()
        if address := self._own_address.here.address:
            if not self._is_in_tunnel:
                self._node.set_address(address)
            if self._trust.member is not None:
                self.start(self._trust.member.announce())
            if self._serf is not None:
                self.start(self._serf.move(address))
            self._replication.announce()

    def _on_control(self) -> None:
        try:
            message = codec.receive(self._control)
        except BlockingIOError:
            return
        except EOFError:
            asyncio.get_running_loop().remove_reader(self._control)
            self._ending.set()
            return
        self._pending.append(message)
        while self._is_gossiping and self._pending:
            self._handle(self._pending.pop(0))

    def _handle(self, message: Message) -> None:
        match message:
            case messages.Join(seeds, rejoin):
                self.start(self._join_more(seeds, rejoin=rejoin))
            case messages.RingApplied(ring):
                self._in_use(Ring.of(ring))
            case messages.KeyRequest():
                self.start(self._answer_about_keys(message))
            case messages.TrustRequest():
                self.start(self._answer_about_trust(message))

    async def _join_more(self, seeds: list[tuple[str, int]], *, rejoin: bool) -> None:
        try:
            if (member := self._trust.member) is not None and not member.identity.is_member:
                raise Failure(removed(member.identity))
            await self.join(seeds, rejoin=rejoin)
            self._tell(messages.Joined())
        except Failure as error:
            self._tell(messages.JoinFailed(str(error)))

    # trust (`secure.member.Surroundings`) -----------------------------------------------------------------

    @property
    def here(self) -> membership.Here:
        return self._own_address.here

    @property
    def ring(self) -> Ring:
        return self._key_changes.ring

    def live_names(self) -> list[str]:
        return [member.name for member in self._members.others()] if self._is_gossiping else []

    def trust_changed(self, gone: list[str]) -> None:
        if not self._is_gossiping or (stage := self._trust.stage) is None:
            return
        for name in gone:
            self._node.expel(name)
            self._replication.expel(name)
        if stage >= ENCRYPTING and not self._is_encrypting:
            self._told_node()
        if self._trust.enforced and not self._is_in_tunnel:
            asyncio.get_running_loop().call_later(_RESTART_DELAY, self._tell, messages.RestartRouter())
        self._list()

    async def _answer_about_trust(self, message: messages.TrustRequest) -> None:
        names = [member.name for member in self._members.all() if member.state != State.LEFT]
        reply: dict[str, Any] = {"ok": False, "error": "the router has failed: see `appswitch logs`"}
        try:
            reply = await self._trust.answer(message.request, names)
            self._list()
        finally:
            self._tell(messages.KeyReply(message.number, reply))

    # keys ------------------------------------------------------------------------------------------------

    async def _answer_about_keys(self, message: messages.KeyRequest) -> None:
        try:
            if (member := self._trust.member) is not None and not member.identity.is_member:
                raise KeyRefused(removed(member.identity))
            rows = await self._key_changes.answer(message.action, message.key, force=message.force)
            reply: dict[str, Any] = {"ok": True, "result": rows}
        except KeyRefused as error:
            reply = {"ok": False, "error": str(error)}
        self._tell(messages.KeyReply(message.number, reply))

    def heard_ring(self, ring: Ring) -> None:
        self._key_changes.heard(ring)

    def _use(self, ring: Ring) -> None:
        """Go by these keys: the gossip at once, the workers by way of the supervisor, which keeps them, too."""
        log.info("the cluster's keys: %s; the first is primary", ", ".join(ring.names))
        events.add(self._run_dir.table, of_keys(self._key_names, ring.names))
        self._key_names = ring.names
        if self._is_gossiping:
            self._node.set_keys(_gossip_keys(ring))
        self._tell(messages.RingChanged(ring.document()))

    def _in_use(self, ring: Ring) -> None:
        """All of this host goes by these keys: others may know."""
        if self._mirror.rings.get(self._settings.name) != ring:
            self._replication.spread(self._mirror.set_ring(ring))
            self._key_changes.look_again()

    # members ---------------------------------------------------------------------------------------------

    def _member_changed(self, member: Member, event: Event) -> None:
        if event is not Event.UPDATED:
            self._members.listing.changed(member.name)
        self._key_changes.look_again()
        asyncio.get_running_loop().call_soon(self._list)

    async def _look(self) -> None:
        while not self._ending.is_set():
            self._list()
            self._trust.publish()
            await asyncio.sleep(_LOOK)

    async def _forget(self) -> None:
        """Whom the gossip has forgotten; else new hosts would find no room in the end."""
        while True:
            await asyncio.sleep(_FORGET)
            self._mirror.forget_all_but({member.name for member in self._node.members()})

    def _list(self) -> None:
        self._members.write(self._serf.members() if self._serf is not None else ())


def _gossip_keys(ring: Ring) -> tuple[bytes, ...]:
    return tuple(keys.derive(secret, keys.GOSSIP) for secret in ring.secrets)


def run(control: socket.socket, run_dir: str, counters: Counters) -> NoReturn:
    """Be the router, in this process, which ends with it."""
    control.setblocking(True)
    try:
        message = codec.receive(control)
    except EOFError:
        raise SystemExit(0) from None
    assert isinstance(message, messages.StartRouter)
    control.setblocking(False)

    async def main() -> None:
        await Router(control, run_dir, counters, message).run()

    asyncio.run(main())
    raise SystemExit(0)
