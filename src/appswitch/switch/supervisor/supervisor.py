"""The supervisor: serves the control socket, holds a copy of every program's descriptors, and restarts its children.

It has one thread and one epoll loop, and no timer while idle. Slow work, such as a query, runs in a process of its own,
and a slow client delays only itself. Its children (`roles`) exit when it does. The *keeper* process then starts another
supervisor, which resumes from the keeper's copy of the state (switch/fd_store.py lists its keys).
"""

import logging
import os
import select
import signal
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch import __version__
from appswitch.control import validation, wire
from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.control.channel.shortage import ShortageRecovery
from appswitch.control.errors import SwitchError
from appswitch.linux.events import nonblocking
from appswitch.linux.events.timers import Timer
from appswitch.switch import enforcement, port_advice
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.fd_store import EXITS_KEY, LAST_EXIT_KEY, UPGRADING_KEY, FdStore, ProcessLink, StoredItem
from appswitch.switch.features import Features
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.outside_claims import OutsideClaims
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Registry
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor import adoption, control, run_dir_setup
from appswitch.switch.supervisor.children.api_sockets import ApiSockets
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.children.child_sockets import ChildSockets
from appswitch.switch.supervisor.children.children import Children
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.children.gateway import GatewayLink
from appswitch.switch.supervisor.children.roles import Roles
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient, ControlServer
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import when_all_applied
from appswitch.switch.supervisor.handlers import add_core_handlers
from appswitch.switch.supervisor.health import HealthCheck
from appswitch.switch.supervisor.keeper_link import KeeperLink
from appswitch.switch.supervisor.policy import PolicyUpdates
from appswitch.switch.supervisor.programs import confinement
from appswitch.switch.supervisor.programs.draining import Draining
from appswitch.switch.supervisor.programs.health_cuts import HealthCuts
from appswitch.switch.supervisor.programs.host_files_watch import HostFiles
from appswitch.switch.supervisor.programs.programs import Programs
from appswitch.switch.supervisor.programs.proxies import DefaultProxy
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.upgrade import announce_upgrade
from appswitch.switch.supervisor.workers.isolation import Isolation
from appswitch.switch.supervisor.workers.watchdog import Watchdog
from appswitch.switch.supervisor.workers.worker_pool import WorkerPool
from appswitch.table import changes
from appswitch.util.installation import pinning

#: Seconds that a new switch waits for its features to serve the adopted programs.
_EXTENSIONS_TIMEOUT = 10.0

log = logging.getLogger("appswitch.supervisor")


class Component(NamedTuple):
    """One step of the start. A new switch calls `create`, and a takeover calls `resume`; both then call `start`."""

    create: Callable[[], object] | None = None
    resume: Callable[[], object] | None = None
    start: Callable[[], object] | None = None


class Supervisor:
    """Builds the components, starts them in order, and routes events between them.

    `fd_store` comes from the keeper at `link`. `run_keeper` runs a replacement keeper in a forked process.
    """

    def __init__(
        self,
        settings: Settings,
        features: Features,
        fd_store: FdStore,
        link: ProcessLink,
        run_keeper: Callable[[FdStore, ProcessLink], None],
    ) -> None:
        self._settings = settings
        self._features = features
        registry = Registry(
            settings.network,
            settings.shared,
            settings.per_user,
            settings.egress,
            settings.transport,
            settings.outside_addresses,
        )
        loop = SupervisorLoop()
        loop.on_shortage = ShortageRecovery(loop.call_later, log, self._recover_from_shortage).schedule
        changes.retry_wakes_with(loop.call_later)
        forks = Forks(loop, self._detach_after_fork)
        self._keeper = KeeperLink(loop, fd_store, link, run_keeper, forks)
        self._children = Children(
            loop, self._on_child_start, self._on_child_message, self._on_child_exit, forks, self._keeper
        )
        self._children.on_crash = self._on_child_crash
        self._roles = Roles(
            settings,
            worker=features.worker,
            relay=features.container_hooks,
            load_cluster_security=features.load_cluster_security,
            sockets=features.kernel_sockets,
        )
        clients = ControlServer(loop, self._on_request, self._on_client_timeout, self._on_client_close)
        context = SupervisorContext(
            settings.run_dir, registry, loop, forks, self._keeper, self._children, self._roles, clients
        )
        self._context = context
        self._shutdown = Shutdown(context, partial(adoption.check_standby, context))
        self._api = ApiSockets(context)
        membership_path = settings.membership_path or f"{settings.run_dir}.cluster"
        self._cluster = Cluster(context, membership_path, settings.failover_grace, features.certificate_hooks)
        self._health = HealthCheck(context, self._cluster, self._api)
        self._policy = PolicyUpdates(context, self._cluster, self._view, features.policy_security)
        self._gateway = GatewayLink(context)
        self._relay_sockets = ChildSockets(context, self._roles.relay, "relay/")
        self._isolation = Isolation(self._roles.workers, self._add_worker, registry, self._children)
        pool = WorkerPool(context, settings)
        outside_claims = OutsideClaims(settings.network, settings.upstreams, settings.outside_addresses)
        self._programs = Programs(
            context,
            features,
            self._cluster,
            pool,
            self._isolation,
            self._shutdown,
            DefaultProxy(settings),
            outside_claims,
            settings.dns_forward,
        )
        self._extensions = self._programs.extensions
        #: The extensions that have a child process, by that child.
        self._child_owners = {each.child: each for each in self._extensions if each.child is not None}
        self._roles.of_extensions += self._child_owners
        self._watchdog = Watchdog(context, self._programs.on_stall)
        self._draining = Draining(context, self._view, self._cluster.save_host_state, self._programs.takeovers.on_drain)
        self._health_cuts = HealthCuts(context, self._view, self._programs.worker_fds, features.kernel_listeners)
        self._dispatcher = Dispatcher(context, self._view, self._health.measure)
        add_core_handlers(
            self._dispatcher,
            context,
            api=self._api,
            cluster=self._cluster,
            draining=self._draining,
            health=self._health,
            policy=self._policy,
            programs=self._programs,
            shutdown=self._shutdown,
        )
        for extension in self._extensions:
            extension.add_handlers(self._dispatcher, membership_path)
        #: A signal makes the first socket readable.
        self._signal_pair = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

    # Starting and stopping

    def _components(self) -> list[Component]:
        context = self._context
        settings = self._settings
        programs = self._programs
        return [
            Component(start=self._handle_signals),
            Component(start=partial(enforcement.set_up, context.run_dir.path)),
            Component(create=partial(self._api.bind_metrics, settings.metrics)),
            Component(create=partial(run_dir_setup.create_files, context)),
            Component(start=partial(run_dir_setup.write_pid, context)),
            Component(start=partial(self._children.pid_ring.open, context.run_dir.pids)),
            Component(resume=self._count_restart),
            Component(resume=programs.resume),
            Component(resume=self._isolation.resume),
            Component(resume=self._gateway.resume),
            Component(resume=self._await_orphans),
            Component(create=self._policy.restore, start=self._policy.open),
            Component(start=programs.ownership.open),
            Component(start=programs.holds.open),
            # Before the workers: one that knows this host's address at its start keeps its ports for other hosts.
            Component(resume=self._cluster.resume),
            Component(start=partial(self._children.start, self._roles.relay)),
            Component(start=programs.pool.start_needed),
            # Before the control socket: no client may reach a switch that then fails to join.
            Component(create=self._join_cluster),
            Component(create=self._create_control_socket, start=self._accept_clients),
            # Before the programs' rows, or pods would leave their network for a moment.
            *(Component(resume=each.resume) for each in self._extensions),
            Component(create=partial(adoption.adopt_programs, context, programs, settings), resume=programs.sync_table),
            Component(start=self._policy.on_programs_known),
            *(
                Component(create=partial(each.start, is_takeover=False), resume=partial(each.start, is_takeover=True))
                for each in self._extensions
            ),
            Component(start=partial(self._gateway.start, is_gateway_host=settings.gateway.wanted)),
            Component(start=self._draining.start_stopping),
            Component(start=self._api.open),
            Component(start=partial(run_dir_setup.protect, context, self._shutdown.on_run_dir_lost)),
            Component(start=HostFiles(context).open),
            Component(resume=partial(announce_upgrade, context.run_dir, in_progress=False)),
            Component(create=self._await_extensions),
        ]

    def open(self) -> None:
        """Start a new switch, or take over from the previous supervisor. Raises SwitchError if it cannot start."""
        run_dir = self._context.run_dir
        is_takeover = "control" in self._keeper.stored  # the control socket is stored once the switch is up
        os.umask(0o077)
        os.chdir(run_dir.path)
        try:
            for create, resume, start in self._components():
                for step in filter(None, (resume if is_takeover else create, start)):
                    step()
        except OSError as error:
            if "control" in self._keeper.stored:
                raise  # the switch exists by now, so the keeper starts another supervisor
            raise SwitchError(
                f"cannot set up the run directory {run_dir} ({error.strerror or error}): free a few MiB "
                "there, or choose another with --run-dir"
            ) from None
        if is_takeover:
            log.info(
                "the switch has resumed: version %s, %d programs", __version__, len(self._context.registry.entries)
            )
        else:
            log.info(
                "the switch is up, with names in %s; workers: %d", self._settings.network, self._programs.pool.count()
            )

    def _handle_signals(self) -> None:
        # Undo whatever the caller had ignored or blocked.
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.set_wakeup_fd(self._signal_pair[1].fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: None)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        self._context.loop.watch(self._signal_pair[0].fileno(), select.EPOLLIN, self._on_signal)

    def _count_restart(self) -> None:
        if UPGRADING_KEY in self._keeper.stored:  # an upgrade is not a crash
            self._keeper.drop(UPGRADING_KEY)
            self._keeper.drop(EXITS_KEY)  # the new version may have fixed their cause
        else:
            last_exit = self._keeper.stored.get(LAST_EXIT_KEY, StoredItem()).document
            self._keeper.count_restart("supervisor", last_exit.get("status", "ended"))

    def _await_orphans(self) -> None:
        self._children.await_orphans(self._roles.workers, self._programs.on_message)

    def _join_cluster(self) -> None:
        """Run the loop until the configured cluster is joined. Raises SwitchError if that fails."""
        settings = self._settings
        loop = self._context.loop
        if settings.cluster is None:
            return
        self._cluster.begin(settings.cluster, must_join=settings.must_join, rejoining=settings.rejoining)
        while self._cluster.phase.is_pending and not self._shutdown.in_progress:
            loop.turn()
        failure = self._cluster.failure
        if failure is not None or self._shutdown.in_progress:
            self._shutdown.begin("it could not join the cluster")
            while self._children.alive():
                loop.turn()
            self._cluster.remove_tunnel()
            raise SwitchError(failure or "the switch was stopped before it was up")

    def _await_extensions(self) -> None:
        """Run the loop until the features serve the adopted programs, whose connections are refused until then."""
        loop = self._context.loop
        results: list[bool] = []
        when_all_applied(self._extensions, partial(results.append, True))
        timeout = Timer(loop, partial(results.append, False))
        timeout.start(_EXTENSIONS_TIMEOUT)
        while not results and not self._shutdown.in_progress:
            loop.turn()
        timeout.cancel()
        if results == [False]:
            log.warning("adopted programs with --generator kernel cannot connect yet: see `appswitch status`")

    def _create_control_socket(self) -> None:
        listener = control.listen(self._context.run_dir.control, self._settings.socket_mode, self._settings.socket_gid)
        self._keeper.put("control", {}, [listener.detach()])

    def _accept_clients(self) -> None:
        self._context.control.open(socket.socket(fileno=self._keeper.stored["control"].fds[0]))

    def fail(self, reason: str) -> None:
        """Report to the command that started the switch why it cannot come up."""
        self._keeper.send(messages.StartFailed(reason))

    def run(self) -> None:
        """Serve until shutdown, then remove the run directory unless another version takes over."""
        self._keeper.send(messages.Up())
        while not self._shutdown.may_exit:
            self._context.loop.turn()
        if not self._shutdown.is_upgrade:
            self._tear_down()

    def finish(self) -> None:
        """Complete the shutdown during which the previous supervisor died."""
        self._await_orphans()
        self._tear_down()

    def _tear_down(self) -> None:
        self._policy.close()
        self._gateway.kill_former()
        self._cluster.remove_tunnel()
        self._context.loop.call(partial(adoption.leave_programs, self._context, self._features))
        log.info("the switch is down")
        self._api.close()
        remove_run_dir(self._context.run_dir, self._keeper.stored["lock"].fds[0])
        self._keeper.send(messages.Down())

    def _recover_from_shortage(self) -> None:
        """Complete any change that a lack of descriptors has interrupted."""
        if self._shutdown.in_progress or self._shutdown.is_run_dir_lost:
            return
        self._programs.sync_table()
        self._draining.start_stopping()

    def _on_signal(self, _: int) -> None:
        try:
            signals = set(self._signal_pair[0].recv(64))
        except BlockingIOError:
            return
        if signals != {nonblocking.SIGNAL}:
            self._shutdown.begin("a signal")

    # Clients

    def _on_request(self, client: ControlClient, message: wire.Message) -> None:
        request = validation.parse(message)
        # `run --user` registers as root, and then becomes a user who can take the connection from it.
        if client.entry is not None and not isinstance(request, wire.AttachDescriptors):
            raise SwitchError("this connection already has an identity: use `appswitch run` of the same version")
        confinement.check_request(self._context.registry, client, request)
        self._dispatcher.dispatch(client, request)

    def _on_client_timeout(self, client: ControlClient) -> None:
        self._programs.on_client_timeout(client)

    def _on_client_close(self, client: ControlClient) -> None:
        self._programs.on_client_close(client)

    # Children

    def _on_child_start(self, child: Child) -> None:
        if child is self._roles.relay:
            self._relay_sockets.send_all()
            self._cluster.on_child_start(child)
            self._programs.on_relay_start()
            self._children.send(child, messages.StartRelay())
        elif child is self._roles.router:
            self._cluster.on_router_start()
        elif child in self._child_owners:
            self._child_owners[child].on_child_start(self._cluster.node)
        elif child is self._roles.gateway:
            self._cluster.on_child_start(child)
            self._gateway.on_gateway_start()
        else:
            self._cluster.on_child_start(child)
            self._gateway.on_worker_start(child)
            self._programs.on_worker_start(child)

    def _on_child_message(self, child: Child, message: Message) -> None:
        match message:
            case messages.HealthPong():
                child.responses.on_pong(message)
            case _ if child is self._roles.router:
                self._cluster.on_router_message(message)
            case messages.Applied(request):
                self._programs.confirmations.on_confirmed(request)
            case messages.NodeApplied():
                self._cluster.on_node_applied(child)
            case messages.Alarm([alarm]) if self._isolation.is_shared(child):
                self._watchdog.watch(child, alarm)
            case messages.CutUnhealthy(number, ports):
                self._health_cuts.start(number, ports)
            case messages.Renew():
                self._children.recycle(child)
            case messages.Idle():
                self._programs.pool.retire(child)
            case messages.Keep() | messages.Forget() if child is self._roles.gateway:
                self._gateway.sockets.on_message(message)
            case messages.Keep() | messages.Forget() if child is self._roles.relay:
                self._relay_sockets.on_message(message)
            case _:
                self._programs.on_message(child, message)

    def _on_child_exit(self, child: Child) -> bool:
        """Return whether to restart the child."""
        roles = self._roles
        self._watchdog.forget(child)
        self._programs.confirmations.on_child_exit(child)
        if child is not roles.router:
            self._cluster.on_child_exit(child)
        if self._shutdown.in_progress:
            return False
        if child in roles.workers:
            return self._programs.pool.is_needed(child)
        if child in self._child_owners:
            return self._child_owners[child].on_child_exit()
        if child is roles.router:
            return self._cluster.on_router_exit()
        return True

    def _on_child_crash(self, child: Child) -> None:
        if child in self._roles.workers:
            for sentence in self._port_advice(child):
                log.warning("%s", sentence)

    def _port_advice(self, worker: Child) -> list[str]:
        """Return how to free the ports of a worker, if it was recently killed."""
        seconds_ago, status = self._keeper.exits(worker.role)
        if not seconds_ago:
            return []
        exited_at = time.time() - seconds_ago[-1]
        entries = self._context.registry.programs_of(self._roles.workers.index(worker))
        served = [entry for entry in entries if entry.since < exited_at]
        return port_advice.after_exit(worker.role, status, seconds_ago[-1], served)

    def _add_worker(self) -> None:
        """Add a worker and notify the others, because programs pass sockets to each other."""
        self._roles.add_worker()
        for child in self._roles.workers:
            self._children.send(child, messages.SetWorkerCount(len(self._roles.workers)))

    def _detach_after_fork(self) -> None:
        """In a forked process, keep these objects from closing descriptors whose numbers will be reused."""
        for owner in (self._keeper, self._children, self._cluster, self._api, self._context.control, self._shutdown):
            owner.abandon()
        for sock in self._signal_pair:
            sock.detach()
        self._context.loop.close()  # only this copy: the parent's epoll is unaffected

    def _view(self) -> View:
        others = [(child.role, child.pid) for child in self._children.alive()]
        others += [("former gateway", pid) for pid in self._gateway.former_pids()]
        if self._keeper.pid:
            others.append(("keeper", self._keeper.pid))
        advice = [sentence for worker in self._roles.workers for sentence in self._port_advice(worker)]
        return View(
            self._context.run_dir,
            self._children.started_at,
            [("supervisor", os.getpid()), *others, *self._api.processes()],
            self._keeper.restarts,
            self._programs.pool.count(),
            self._context.registry.attached(),
            self._cluster.summary(),
            self._settings.network,
            self._settings.missing,
            problems=(*self._cluster.problems(), *pinning.problems()),
            warnings=(*advice, *self._programs.warnings()),
            health=self._health.result,
            stopped=tuple(self._draining.stopped),
            confinement_gap=enforcement.set_up(self._context.run_dir.path),
            why_no_epoll_reader=self._roles.epoll_reader.reason,
            launched=self._programs.launched,
            outside_addresses=self._settings.outside_addresses,
            upstreams=self._settings.upstreams,
            killed_with_tracer=tuple(self._programs.tracers.killed),
            dns_forward=self._settings.dns_forward,
            sockets=self._features.kernel_sockets,
        )
