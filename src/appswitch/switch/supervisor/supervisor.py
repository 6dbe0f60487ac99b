"""The supervisor: owns the control socket, holds a duplicate of every program's descriptors, starts the others again.

One thread, one epoll loop, no timer while nothing is pending: an idle switch never wakes up. What might be slow
(queries) happens in processes of its own; a client that is slow waits by itself.

When it dies its children do. The keeper starts another supervisor, which starts them again from what was kept.
"""

from __future__ import annotations

import fcntl
import logging
import os
import select
import signal
import socket
from collections.abc import Callable
from functools import partial

from appswitch import __version__
from appswitch.channel import messages
from appswitch.channel.codec import Message
from appswitch.control import paths, validation, wire
from appswitch.control.errors import SwitchError
from appswitch.model.identity import DOMAIN
from appswitch.relay.resolver_file import ResolverFile
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.fd_store import Kept, Line
from appswitch.switch.loop import Loop
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Registry
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor import (
    adoption,
    control,
    run_dir_watch,
)
from appswitch.switch.supervisor.api_sockets import ApiSockets
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.children import Children
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client, Control
from appswitch.switch.supervisor.draining import Draining
from appswitch.switch.supervisor.forks import Forks
from appswitch.switch.supervisor.gateway import GatewayLink
from appswitch.switch.supervisor.handlers import handler_table
from appswitch.switch.supervisor.host_files_watch import HostFiles
from appswitch.switch.supervisor.isolation import Isolation
from appswitch.switch.supervisor.keeper_link import KeeperLink
from appswitch.switch.supervisor.node_agent import NodeAgent
from appswitch.switch.supervisor.orphans import await_orphans
from appswitch.switch.supervisor.policy import PolicyUpdates
from appswitch.switch.supervisor.programs import Programs
from appswitch.switch.supervisor.roles import Roles
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.watchdog import Watchdog
from appswitch.switch.supervisor.worker_pool import WorkerPool
from appswitch.table import store
from appswitch.table.counters import Counters
from appswitch.trap import loop as trap_loop

log = logging.getLogger("appswitch.supervisor")


class Supervisor:
    """`kept`: what the keeper at the other end of `line` gave it, the switch of a supervisor that died or not much
    more than the lock. `keep` is the keeper's work, in a process of its own.
    """

    def __init__(self, settings: Settings, kept: Kept, line: Line, keep: Callable[[Kept, Line], None]) -> None:
        self._settings = settings
        self._run_dir = settings.run_dir
        self._lock = kept["lock"].fds[0]
        self._registry = Registry(settings.network, settings.shared, settings.per_user, settings.egress)
        self._loop = Loop()
        self._forks = Forks(self._loop, self._let_go)
        self._keeper = KeeperLink(self._loop, kept, line, keep, self._forks)
        self._children = Children(self._loop, self._greet, self._heard, self._ended, self._forks, self._keeper)
        self._control = Control(self._loop, self._handle, self._client_late, self._client_gone)
        self._roles = Roles(settings)
        self._relay, self._workers = self._roles.relay, self._roles.workers
        context = Context(
            self._run_dir,
            self._registry,
            self._loop,
            self._forks,
            self._keeper,
            self._children,
            self._roles,
            self._control,
        )
        self._context = context
        self._shutdown = Shutdown(context)
        self._api = ApiSockets(context)
        memory = settings.memory or f"{settings.run_dir}.cluster"
        self._cluster = Cluster(context, memory)
        self._policy = PolicyUpdates(context, self._cluster, self._view, memory)
        self._gateway = GatewayLink(context)
        self._isolation = Isolation(self._workers, self._add_worker, self._registry, self._children)
        self._pool = WorkerPool(context, settings)
        self._programs = Programs(context, self._cluster, self._pool, self._isolation, self._shutdown)
        self._node_agent = NodeAgent(context, self._programs.sandboxes.set_pods)
        self._watchdog = Watchdog(self._loop, self._children, self._pending_of, self._programs.held_up)
        self._host_files = HostFiles(self._run_dir, self._registry, self._loop, self._forks)
        self._draining = Draining(context, self._view, self._cluster.save_host_state)
        self._handlers = handler_table(
            context,
            self._view,
            api=self._api,
            cluster=self._cluster,
            draining=self._draining,
            node_agent=self._node_agent,
            policy=self._policy,
            programs=self._programs,
            shutdown=self._shutdown,
            memory=memory,
        )
        self._wake_r, self._wake_w = socket.socketpair()
        for sock in (self._wake_r, self._wake_w):
            sock.setblocking(False)

    # the beginning --------------------------------------------------------------------------------

    def open(self) -> None:
        """Make everything, or take it over, and start the others. SwitchError when something cannot be had."""
        os.umask(0o077)
        os.chdir(self._run_dir.path)
        # As a program should find them, whatever the caller had ignored or blocked.
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.set_wakeup_fd(self._wake_w.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        self._loop.watch(self._wake_r.fileno(), select.EPOLLIN, self._on_signal)
        if "control" in self._keeper.kept:
            self._resume()
        else:
            self._begin()
        self._api.open()
        self._guard_directory()
        self._host_files.open()

    def _begin(self) -> None:
        self._api.bind_metrics(self._settings.metrics)
        try:
            self._furnish()
            self._policy.restore()
            self._policy.open()
            self._programs.ownership.open()
        except OSError as error:
            raise SwitchError(
                f"cannot set up the run directory {self._run_dir} ({error.strerror or error}): free a few MiB "
                "there, or choose another with --run-dir"
            ) from None
        self._children.start(self._relay)
        self._pool.start_wanted()
        self._join_first()
        listener = control.listen(self._run_dir.control, self._settings.socket_mode, self._settings.socket_gid)
        self._keeper.put("control", {}, [listener.fileno()])
        self._control.open(listener)
        adoption.adopt_programs(self._context, self._programs, self._settings)
        if self._registry.entries:
            self._policy.programs_adopted()
        self._programs.kernel.start_if_wanted()
        self._start_gateway()
        self._draining.attend()
        log.info("the switch is up: %d workers, names in %s", self._pool.count(), self._settings.network)

    def _resume(self) -> None:
        """Take over from a supervisor that died."""
        kept = self._keeper.kept
        self._sign()
        self._children.open(self._run_dir.pids)
        if "way" in kept:
            self._keeper.drop("way")
        else:
            self._keeper.count_restart()
        self._programs.resume()
        self._isolation.resume()
        self._gateway.resume()
        await_orphans(self._keeper, self._workers, self._programs.heard)
        self._policy.open()
        self._programs.ownership.open()
        self._cluster.resume()  # first: a worker that is told of its host at once can go on with the real ports
        self._pool.start_wanted()
        self._children.start(self._relay)
        self._node_agent.resume()  # first, or pods would leave their network for a moment
        self._programs.enter_all()
        self._programs.kernel.start_if_wanted()
        self._start_gateway()
        self._draining.attend()
        self._control.open(socket.socket(fileno=kept["control"].fds[0]))
        log.info("the switch has resumed: version %s, %d programs", __version__, len(self._registry.entries))

    def _start_gateway(self) -> None:
        self._gateway.start(has_roles=self._settings.gateway.wanted)

    def finish(self) -> None:
        """Take the switch down in place of a supervisor that died over it."""
        await_orphans(self._keeper, self._workers, self._programs.heard)
        self._remove()

    def _remove(self) -> None:
        self._policy.close()
        self._gateway.end_former()
        self._cluster.remove_tunnel()
        self._loop.call(partial(adoption.leave_programs, self._context))
        log.info("the switch is down")
        self._api.close()
        remove_run_dir(self._run_dir, self._lock)
        self._keeper.tell(messages.Down())

    def _sign(self) -> None:
        """Write our number into the lock file, for people."""
        os.ftruncate(self._lock, 0)
        os.pwrite(self._lock, f"{os.getpid()}\n".encode(), 0)

    def _furnish(self) -> None:
        """Make what is in the run directory, with all the room that a switch must have to live on a full disk."""
        paths.furnish(self._run_dir)
        self._sign()
        store.make(self._run_dir.table)
        for role in ("relay", "router"):
            Counters(f"{self._run_dir.stats}/{role}")
        for index in range(len(self._workers)):
            trap_loop.reserve_files(self._roles.worker_settings(index))
        self._write_resolv_conf()
        self._children.open(self._run_dir.pids)

    def _join_first(self) -> None:
        """Become a member of a cluster before anybody can reach the switch. SwitchError when that fails."""
        wanted = self._settings.cluster
        if wanted is None:
            return
        self._cluster.begin(wanted, must_join=self._settings.must_join, rejoining=self._settings.rejoining)
        while self._cluster.pending and not self._shutdown.begun:
            self._loop.turn()
        failure = self._cluster.failure
        if failure is not None or self._shutdown.begun:
            self._shutdown.begin("it could not join the cluster")
            while self._children.alive():
                self._loop.turn()
            self._cluster.remove_tunnel()
            raise SwitchError(failure or "the switch was stopped before it was up")

    def _guard_directory(self) -> None:
        """Keep cleaners of /tmp away (tmpfiles.d(5): they respect a lock), and notice others' removals."""
        try:
            fcntl.flock(os.open(self._run_dir.path, os.O_RDONLY | os.O_CLOEXEC), fcntl.LOCK_EX | fcntl.LOCK_NB)
            watch = run_dir_watch.watch(self._run_dir)
        except OSError as error:
            log.warning("the run directory cannot be watched: %s", error)
            return
        self._loop.watch(watch, select.EPOLLIN, partial(self._shutdown.on_removal, watch))

    def _write_resolv_conf(self) -> None:
        ResolverFile(self._run_dir.path, DOMAIN, str(self._settings.network)).follow()

    def fail(self, reason: str) -> None:
        """It cannot come up: have whoever started it told why."""
        self._keeper.tell(messages.StartFailed(reason))

    def run(self) -> None:
        """Serve until told to end; everything of the run directory is gone then."""
        self._keeper.tell(messages.Up())
        while not self._shutdown.may_exit:
            self._loop.turn()
        if self._shutdown.making_way:
            return
        self._remove()

    def _on_signal(self, _: int) -> None:
        try:
            self._wake_r.recv(64)
        except BlockingIOError:
            return
        self._shutdown.begin("a signal")

    # clients --------------------------------------------------------------------------------------

    def _handle(self, client: Client, message: wire.Message) -> None:
        request = validation.parse(message)
        self._handlers[type(request)](client, request)

    def _client_late(self, client: Client) -> None:
        self._programs.late(client)

    def _client_gone(self, client: Client) -> None:
        self._programs.gone(client)

    # children -------------------------------------------------------------------------------------

    def _greet(self, child: Child) -> None:
        """A child has been started: tell it what is its concern."""
        if child is self._relay:
            self._cluster.greet_worker(child)
            self._programs.greet_relay()
        elif child is self._cluster.router:
            self._cluster.introduce()
        elif child is self._roles.compiler:
            self._programs.kernel.greet(self._cluster.node)
        elif child is self._roles.gateway:
            self._cluster.greet_worker(child)
            self._gateway.greet()
        else:
            self._cluster.greet_worker(child)
            self._gateway.greet_worker(child)
            self._programs.greet_worker(child)

    def _heard(self, child: Child, message: Message) -> None:
        match message:
            case _ if child is self._cluster.router:
                self._cluster.heard(message)
            case messages.Tagged(request):
                self._programs.tagging.confirmed(request)
            case messages.NodeApplied():
                self._cluster.worker_heard(child)
            case messages.Alarm([alarm]) if self._isolation.shared(child):
                self._watchdog.watch(child, alarm)
            case messages.Renew():
                self._children.renew(child)
            case messages.Idle():
                self._pool.retire(child)
            case messages.Keep() | messages.Forget() if child is self._roles.gateway:
                self._gateway.heard(message)
            case _:
                self._programs.heard(child, message)

    def _ended(self, child: Child) -> bool:
        """Whether it is to be started again."""
        self._watchdog.forget(child)
        if child in (*self._workers, self._relay, self._roles.gateway, self._roles.compiler):
            self._cluster.worker_ended(child)
        if self._shutdown.begun:
            return False
        if child in self._workers:
            return self._pool.wanted(child)
        if child is self._roles.compiler:
            return self._programs.kernel.compiler_ended()
        return child is not self._cluster.router or self._cluster.ended()

    def _add_worker(self) -> None:
        """One more, of which the others must know: programs pass each other their sockets."""
        self._roles.add_worker()
        for child in self._workers:
            self._children.tell(child, 0, messages.SetWorkerCount(len(self._workers)))

    def _pending_of(self, child: Child) -> str:
        return self._roles.worker_settings(self._workers.index(child)).pending

    def _let_go(self) -> None:
        """In a forked process: make nothing here close a descriptor, for the numbers will be other files'."""
        self._keeper.abandon()
        self._children.abandon()
        self._cluster.abandon()
        self._control.abandon()
        self._shutdown.abandon()
        self._wake_r.detach()
        self._wake_w.detach()
        self._loop.close()  # our copy: the epoll goes on for the parent

    def _view(self) -> View:
        others = [(child.role, child.pid) for child in self._children.alive()]
        others += [("former gateway", pid) for pid in self._gateway.former()]
        if self._keeper.pid:
            others.append(("keeper", self._keeper.pid))
        return View(
            self._run_dir,
            self._children.started,
            [("supervisor", os.getpid()), *others, *self._api.processes()],
            self._keeper.restarts,
            self._pool.count(),
            self._registry.attached(),
            self._cluster.summary(),
            self._settings.network,
            self._settings.missing,
            problems=(*self._keeper.problems(), *self._cluster.problems()),
            stopped=tuple(self._draining.stopped),
            launched=self._programs.launched,
            killed_with_tracer=tuple(self._programs.tracers.killed),
        )
