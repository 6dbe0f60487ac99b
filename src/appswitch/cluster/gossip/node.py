"""Runs a gossip member in an asyncio loop: gives core.py, the protocol's logic, its sockets and timers."""

import asyncio
import errno
import ipaddress
import logging
import random
import socket
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from appswitch.cluster.gossip.core import Core
from appswitch.cluster.gossip.effect import (
    Effect,
    MemberChanged,
    MergeState,
    PeerVersions,
    SendDatagram,
    Stream,
    UserMessage,
)
from appswitch.cluster.gossip.member import Member, MemberEvent
from appswitch.cluster.gossip.queries import Queries
from appswitch.cluster.gossip.refused import GossipRefused, JoinDeclined, NameTaken, Rejected, TooLarge
from appswitch.cluster.gossip.settings import Address, NodeSettings
from appswitch.cluster.gossip.sockets import STREAM_ERRORS, Connections, StreamClosed, check_reachable, open_pair
from appswitch.cluster.gossip.sync import VersionedState
from appswitch.cluster.gossip.wire import Message, Ping, QueryStep

log = logging.getLogger("appswitch.gossip")

_RECEIVE_SIZE = 65536
_MAX_DATAGRAMS = 64  # read per iteration of the event loop
_MAX_JOINS = 8  # concurrent exchanges while joining
_ACCEPT_PAUSE = 0.5  # seconds to stop accepting when descriptors run out
_NOT_A_MEMBER = "did not answer as a member of this cluster: it has another key, or belongs to another cluster"


class Delegate(Protocol):
    """The application that uses the gossip. Its methods are called in the loop's thread, and must not block."""

    def user_message(self, payload: bytes) -> None:
        """Handle a peer's broadcast or direct message. Duplicates are delivered too."""

    def local_state(self, join: bool) -> bytes:
        """Return the user state for a push/pull (full state exchange). `join` is true for the exchange of a join."""

    def merge_state(self, state: bytes, join: bool) -> None:
        """Merge a peer's user state, or a part of it. The members that came with it have already been merged."""

    def member_changed(self, member: Member, event: MemberEvent) -> None:
        """Handle the join, leave, failure or update of another member."""


class Node:
    """A running gossip member. `start` must succeed before any other method is used."""

    def __init__(
        self,
        settings: NodeSettings,
        delegate: Delegate,
        *,
        rng: random.Random,
        counters: Callable[[str, int], None],
        versioned_state: VersionedState | None = None,
        answerer: Callable[[str, bytes], Awaitable[bytes]] | None = None,
    ) -> None:
        """`counters(name, n)` adds to a counter. For `versioned_state` see `Core`.

        `answerer(source, question)` answers a query (queries.py) that came from the IP address `source`.
        """
        self._versioned_state, self._answerer = versioned_state, answerer
        self._settings = settings
        self._delegate = delegate
        self._rng = rng
        self._count = counters
        self._tasks: set[asyncio.Task[Any]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._serving = 0
        self._leave_announced = asyncio.Event()
        self._closed = False
        self._members: list[Member] = []
        self._members_revision = -1

    async def start(self) -> None:
        """Bind the sockets and start. Raises OSError if binding fails, and ValueError if the settings are invalid."""
        self._loop = asyncio.get_running_loop()
        settings = self._settings
        self._datagrams, self._listener = open_pair(settings.bind)
        bound: Address = self._datagrams.getsockname()[:2]
        advertise = settings.advertise or bound
        try:
            check_reachable(advertise[0])
            self._core = Core(
                settings,
                (advertise[0], advertise[1] or bound[1]),
                rng=self._rng,
                count=self._count,
                local_state=self._delegate.local_state,
                versioned_state=self._versioned_state,
                now=self._loop.time(),
            )
        except ValueError:
            self._unbind()
            raise
        core, limits = self._core, settings.limits
        self._connections = Connections(core.streams.reader, core.streams.count_rejected, limits.streams_total)
        self.queries = Queries(self._connections, core.streams.seal)
        self._listen()
        self._schedule_tick()

    @property
    def local(self) -> Member:
        return self._core.local

    def members(self) -> Sequence[Member]:
        """Return all members in any state, including this one. The same object is returned until they change."""
        if self._members_revision != self._core.revision:
            self._members_revision = self._core.revision
            self._members = self._core.members()
        return self._members

    @property
    def live_count(self) -> int:
        """The number of members that are alive or only suspected, including this one."""
        return self._core.live_count

    def departed(self) -> set[str]:
        """Return the members that had already left when this one first learned of them. `members` omits these."""
        return self._core.departed()

    async def join(self, seeds: list[Address]) -> int:
        """Exchange full states with each seed (a member's address). Return how many answered, 0 if none was reachable.

        Raises GossipRefused if a seed rejected us and none accepted us, or if another member has our name.
        """
        semaphore = asyncio.Semaphore(_MAX_JOINS)
        own_address = (self.local.address, self.local.port)

        async def join_seed(seed: Address) -> None:
            async with semaphore:
                incarnation = self.local.incarnation
                await self._exchange(self._core.streams.push_pull(seed, join=True, now=self._loop.time()), joining=True)
                if self.local.incarnation != incarnation:
                    # The seed listed us as dead or at another address. Send it our refutation before returning.
                    await self._exchange(self._core.streams.push_pull(seed, join=True, now=self._loop.time()))

        targets = [seed for seed in dict.fromkeys(seeds) if seed != own_address]
        results = await asyncio.gather(*(join_seed(seed) for seed in targets), return_exceptions=True)
        answered = 0
        reasons: list[GossipRefused] = []
        for (host, port), result in zip(targets, results, strict=True):
            match result:
                case None:
                    answered += 1
                case StreamClosed() | Rejected(reason="wrong_key" | "unsealed" | "foreign_cluster" | "malformed"):
                    reasons.append(GossipRefused(f"{host}:{port} {_NOT_A_MEMBER}"))
                case Rejected(reason="full"):
                    reasons.append(TooLarge(str(result)))
                case Rejected(reason="stream_failed"):
                    reasons.append(JoinDeclined(f"{host}:{port}: {result}"))
                case Rejected():
                    reasons.append(GossipRefused(f"{host}:{port}: {result}"))
                case OSError() | TimeoutError():
                    log.info("join: %s:%d: %s", host, port, str(result) or "timed out")
                case _:  # NameTaken, or an unexpected error
                    raise result
        if reasons and not answered:
            raise reasons[0]
        return answered

    async def leave(self, timeout: float = 5.0) -> None:
        """Announce for at most `timeout` seconds that this member is leaving, then close."""
        self._apply(self._core.leave(self._loop.time()))
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._leave_announced.wait()
        await self.close()

    async def close(self) -> None:
        """Stop immediately. The other members will see this as a failure."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._unbind()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def broadcast(self, payload: bytes, *, about: str | None = None, relay: bool = False) -> None:
        """Broadcast a user message: immediately to a few members, and by gossip to the rest. See `Core.broadcast`."""
        self._apply(self._core.broadcast(payload, self._loop.time(), about=about, relay=relay))

    def send(self, member_name: str, payload: bytes) -> None:
        """Send one unreliable datagram to one member. Raises ValueError if the payload does not fit."""
        self._apply(self._core.send(member_name, payload, self._loop.time()))

    async def ping(self, address: Address, timeout: float) -> bool:
        """Return whether a member of this cluster, of any name, answers by TCP at this address."""
        ping = Ping(self._rng.getrandbits(32), "")
        return await self._try_exchange(self._core.streams.ping(address, ping, self._loop.time() + timeout))

    async def sync(self, member_name: str) -> bool:
        """Synchronize state with this member now. Return whether it answered."""
        return await self._try_exchange(self._core.streams.exchange(member_name, self._loop.time()))

    async def fetch(self, member_name: str, wanted: Mapping[str, bytes]) -> bool:
        """Fetch state newer than the `wanted` versions, for `merge_state`. Return whether the member answered."""
        return await self._try_exchange(self._core.streams.fetch(member_name, wanted, self._loop.time()))

    def set_address(self, address: str) -> None:
        """Announce a new address, and rebind to it unless the sockets are bound to the wildcard address.

        Raises ValueError if other hosts could not reach the address, and OSError if the port is in use there.
        """
        check_reachable(address)
        bind = self._settings.bind[0]
        if not ipaddress.ip_address(bind).is_unspecified:
            port = self._datagrams.getsockname()[1]
            self._unbind()
            self._datagrams, self._listener = open_pair((address, port), freebind=True)
            self._listen()
        self._apply(self._core.set_address((address, self.local.port), self._loop.time()))

    @property
    def has_stale_address(self) -> bool:
        """Whether a peer lists this member at an outdated address. `move` corrects that."""
        return self._core.has_stale_address

    async def move(self, address: str) -> None:
        """Like `set_address`, but leave first: memberlist's own members accept a new address only after a leave."""
        check_reachable(address)
        # Announce that we are alive at a stale address, if any. Then leave twice, because one message may be lost.
        for alive in (True, False, False) if self.has_stale_address else (False, False):
            self._apply(self._core.leave_old_address((address, self.local.port), self._loop.time(), alive=alive))
            await asyncio.sleep(self._settings.timings.gossip_interval / 2)
        if self.local.address == address:  # otherwise the address has changed again meanwhile
            self.set_address(address)

    def forget(self, name: str) -> None:
        """Drop a member from this one's list, unless it is alive."""
        self._core.forget(name)

    def expel(self, name: str) -> None:
        self._apply(self._core.expel(name, self._loop.time()))

    def set_keys(self, keys: Sequence[bytes]) -> None:
        """Encrypt with the first of these keys from now on, and decrypt with any. The member must already have keys."""
        self._core.set_keys(keys)

    @property
    def sealed(self) -> int:
        """The number of packets that this member has encrypted."""
        return self._core.sealed

    # Sockets

    def _listen(self) -> None:
        self._loop.add_reader(self._datagrams, self._receive)
        self._loop.add_reader(self._listener, self._accept)

    def _unbind(self) -> None:
        for sock in (self._datagrams, self._listener):
            if sock.fileno() >= 0:
                self._loop.remove_reader(sock)
                sock.close()

    def _receive(self) -> None:
        for _ in range(_MAX_DATAGRAMS):
            try:
                data, source = self._datagrams.recvfrom(_RECEIVE_SIZE)
            except OSError:
                return  # nothing left to read, or the error of an earlier send
            self._apply(self._core.receive(data, source[:2], self._loop.time()))

    def _accept(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                self._count("gossip_busy", 1)
                self._loop.remove_reader(self._listener)
                self._loop.call_later(_ACCEPT_PAUSE, self._resume_accepting, self._listener)
            return
        if self._serving >= self._settings.limits.streams:
            self._count("gossip_busy", 1)
            connection.close()
            return
        connection.setblocking(False)
        self._spawn(self._serve(connection))

    def _resume_accepting(self, listener: socket.socket) -> None:
        if listener.fileno() >= 0:
            self._loop.add_reader(listener, self._accept)

    # Effects and timers

    def _apply(self, effects: list[Effect]) -> None:
        if self._closed:
            return
        for effect in effects:
            match effect:
                case SendDatagram(data, to):
                    self._send(data, to)
                case UserMessage(payload):
                    self._call_delegate(self._delegate.user_message, payload)
                case MemberChanged(member, event):
                    self._call_delegate(self._delegate.member_changed, member, event)
                case MergeState(state, join):
                    self._call_delegate(self._delegate.merge_state, state, join)
                case PeerVersions(versions) if self._versioned_state is not None:
                    self._call_delegate(self._versioned_state.on_peer_versions, versions)
                case Stream():
                    self._spawn(self._try_exchange(effect))
        self._schedule_tick()

    def _send(self, data: bytes, to: Address) -> None:
        try:
            self._datagrams.sendto(data, to)
            self._count("gossip_sent", 1)
        except OSError:
            self._count("gossip_send_failed", 1)

    @staticmethod
    def _call_delegate(method: Callable[..., None], *arguments: object) -> None:
        try:
            method(*arguments)
        except Exception:
            log.exception("the gossip's delegate failed")

    def _schedule_tick(self) -> None:
        if self._core.has_announced_leave:
            self._leave_announced.set()
        due = self._core.due()
        if self._timer is not None:
            if self._timer.when() <= due:
                return  # an early tick is harmless
            self._timer.cancel()
        self._timer = self._loop.call_at(due, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._apply(self._core.tick(self._loop.time()))

    def _spawn(self, work: Coroutine[Any, Any, object]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # TCP exchanges

    async def _try_exchange(self, stream: Stream | None) -> bool:
        """Perform an exchange, if there is one, and return whether it succeeded."""
        if stream is None:
            return False
        try:
            await self._exchange(stream)
        except STREAM_ERRORS as error:
            log.debug("exchange with %s:%d failed: %s", *stream.to, error)
            return False
        return True

    async def _exchange(self, stream: Stream, *, joining: bool = False) -> None:
        """Perform a TCP exchange for the core. Raises what `Connections.request` does, or NameTaken if `joining`."""
        message: Message | None = None
        try:
            response = await self._connections.request(stream)
            rival = self._core.streams.rival(response) if joining else None
            if rival is not None and await self._is_rival_alive(rival):
                raise NameTaken(self.local.name, *rival)
            message = response
        finally:
            self._apply(self._core.stream_done(stream.id, message, self._loop.time()))

    async def _is_rival_alive(self, rival: Address) -> bool:
        """Return whether another member answers to our name at this address. If not, it is just our own old address."""
        stream = self._core.streams.ask_rival(rival, self._loop.time() + self._settings.timings.rival_timeout)
        try:
            return self._core.streams.is_rival(stream, await self._connections.request(stream))
        except STREAM_ERRORS:
            return False
        finally:
            self._core.stream_done(stream.id, None, self._loop.time())

    async def _serve(self, connection: socket.socket) -> None:
        """Serve an inbound connection: read one message, and send its response if it has one."""
        self._serving += 1
        try:
            async with asyncio.timeout(self._settings.timings.stream_timeout):
                message, cipher = await self._connections.read(connection)
                if isinstance(message, QueryStep) and self._answerer is not None:
                    await self.queries.serve(connection, message, partial(self._answerer, connection.getpeername()[0]))
                    return
                answer, effects = self._core.serve(message, self._loop.time(), cipher)
                self._apply(effects)
                if answer is not None:
                    await self._loop.sock_sendall(connection, answer)
        except Rejected as refused:
            log.debug("a stream was refused: %s", refused)
        except OSError, TimeoutError, StreamClosed:
            self._count("gossip_stream_failed", 1)
        finally:
            self._serving -= 1
            connection.close()
