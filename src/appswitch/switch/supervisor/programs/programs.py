"""The life cycle of a program: `register` gives it an identity, `attach` starts serving it, and its exit removes it.

A *worker* answers its trapped system calls, and the *relay* carries its UDP and DNS. The *keeper* process holds copies
of its state for the next supervisor. `entry.listener` is its seccomp listener, which hangs up when it exits.
"""

import logging
import os
import select
import time
from collections import deque
from contextlib import closing, suppress
from functools import partial

import lmdb

from appswitch.cluster import policy_heads
from appswitch.cluster.router.membership import machine_digest
from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AttachDescriptors, GiveUpNames, RegisterProgram
from appswitch.linux.events.timers import Timer
from appswitch.linux.process import procfs
from appswitch.linux.syscalls import seccomp
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers.container import Container
from appswitch.model.identity import Refusal, Tags
from appswitch.model.mac_address import derived_mac
from appswitch.model.options.exposure import Exposure
from appswitch.model.policy.groups import group_typo_warnings
from appswitch.model.service import TCP, program_of
from appswitch.model.virtual_ip import resolver_address
from appswitch.switch import enforcement, instance_addresses, published_ports
from appswitch.switch.features import Features
from appswitch.switch.outside_claims import OutsideClaims
from appswitch.switch.policy import owners, users
from appswitch.switch.program_request import ProgramRequest, check_request, option_warnings
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.children.signal_tracers import SignalTracers
from appswitch.switch.supervisor.children.tracers import Tracers
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.extension import ProgramControl
from appswitch.switch.supervisor.listeners.orphanage import Orphanage
from appswitch.switch.supervisor.listeners.takeover import Takeovers
from appswitch.switch.supervisor.programs import (
    attach_messages,
    callers_network,
    confinement,
    container_claims,
    descriptors,
    epoll_trap,
    rings,
)
from appswitch.switch.supervisor.programs.allow_lists import AllowListChanges
from appswitch.switch.supervisor.programs.confirmations import Confirmations
from appswitch.switch.supervisor.programs.debugging import Debugging
from appswitch.switch.supervisor.programs.device_closer import DeviceCloser
from appswitch.switch.supervisor.programs.holds import Holds
from appswitch.switch.supervisor.programs.outside_claims_log import OutsideClaimsLog
from appswitch.switch.supervisor.programs.ownership import Ownership
from appswitch.switch.supervisor.programs.proxies import DefaultProxy
from appswitch.switch.supervisor.programs.starting import StartingPrograms
from appswitch.switch.supervisor.programs.tagging import Tagging
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.workers.isolation import Isolation
from appswitch.switch.supervisor.workers.worker_fds import WorkerFds
from appswitch.switch.supervisor.workers.worker_pool import WorkerPool
from appswitch.table import changes
from appswitch.table.store import Table
from appswitch.trap.events import NOBODY
from appswitch.trap.extension import ProgramFeature
from appswitch.trap.generators import call_records
from appswitch.trap.options import ALWAYS, KERNEL, PTRACE, SECCOMP, ProgramOptions
from appswitch.util import previous_release

log = logging.getLogger("appswitch.supervisor")

#: Exited programs are removed in batches of this size, which take about 10 ms.
_REMOVAL_BATCH = 16
#: Seconds until rows that could not be deleted are tried again.
_DELETION_RETRY_DELAY = 1.0
_PATH_MAX = 4096


class Programs:
    """Runs the life cycle, and calls the supervisor's extensions at each step."""

    def __init__(
        self,
        context: SupervisorContext,
        features: Features,
        cluster: Cluster,
        pool: WorkerPool,
        isolation: Isolation,
        shutdown: Shutdown,
        default_proxy: DefaultProxy,
        outside_claims: OutsideClaims,
        dns_forward: str,
    ) -> None:
        self._run_dir = context.run_dir
        self._registry = context.registry
        self._loop = context.loop
        self._keeper = context.keeper
        self._forks = context.forks
        self._children = context.children
        self._control = context.control
        self._relay = context.roles.relay
        self._workers = context.roles.workers
        self._has_epoll_reader = context.roles.epoll_reader.reason is None
        self._cluster = cluster
        self._isolation = isolation
        self._shutdown = shutdown
        self._default_proxy = default_proxy
        self._dns_forward = dns_forward
        self._host_id = f"{os.uname().nodename} {machine_digest(self._run_dir.path)}"
        self.pool = pool
        self.nameserver = resolver_address(self._registry.network)
        #: The number of programs that the compiled launcher has started under this supervisor.
        self.launched = 0
        self.starting = StartingPrograms(self._loop, self._relay, self._on_ready)
        self.tracers = Tracers(context, self._on_traced)
        self._signal_tracers = SignalTracers(context, self._save, self._on_traced)
        self.debugging = Debugging(context, self._signal_tracers)
        orphanage = Orphanage(context)
        control = ProgramControl(self._save, self._remove, self._set_tags, orphanage.hooks)
        self.extensions = features.supervisor(context, control)
        self.confirmations = Confirmations(context)
        self.tagging = Tagging(context, self.extensions, self.confirmations, self._save)
        self.allow_lists = AllowListChanges(context, self.confirmations, self._save)
        self._outside_claims = OutsideClaimsLog(context, outside_claims)
        self.ownership = Ownership(context, self._outside_claims.check_soon)
        self.holds = Holds(context)
        self._device_closer = DeviceCloser(context.loop, context.forks)
        #: Exited programs that are waiting to be removed.
        self._exited: deque[ProgramEntry] = deque()
        #: Exited programs whose rows are still in the table.
        self._undeleted: list[ProgramEntry] = []
        self._deletion_retry = Timer(self._loop, self._retry_deletion)
        self.worker_fds = WorkerFds(context)
        self.takeovers = Takeovers(context, self.worker_fds, orphanage, features.kernel_listeners, shutdown)

    def resume(self) -> None:
        self._registry.resume(self._keeper.stored)
        for extension in self.extensions:
            extension.resume_programs()
        self.worker_fds.resume()
        self.takeovers.resume()
        for entry in self._registry.entries.values():
            self._loop.watch(entry.listener, 0, partial(self._on_listener, entry))
            self._signal_tracers.resume(entry)

    def sync_table(self) -> None:
        """Make the table list exactly these programs. A crash may have left it in the middle of a change."""
        entries = {entry.number: entry for entry in self._registry.attached()}
        with closing(Table(self._run_dir.table)) as table:
            users.publish_local(table, {entry.identity.uid for entry in entries.values()})
            self.ownership.refresh(table)
            for number in table.programs().keys() - entries.keys():
                table.delete_program(number)
            for entry in entries.values():
                table.put_program(entry.number, entry.record())
            for vip in {*table.claims_of_host(""), *(entry.identity.vip for entry in entries.values())}:
                table.set_claims(vip, self._registry.claims(vip))
            for extension in self.extensions:
                extension.sync_table(table)
            for entry in instance_addresses.restore(table, self._registry):
                self._save(entry)

    def warnings(self) -> list[str]:
        """Return a warning for each program whose worker could not store all that its replacement needs."""
        return [
            f"{entry.identity.label} (program {entry.number}) may get errors when the switch restarts or is upgraded, "
            "because the supervisor had no file descriptors for copies of its sockets: restart the program"
            for entry in self._registry.attached()
            if entry.lacks_copies
        ]

    # Requests

    def register(self, client: ControlClient, request: RegisterProgram) -> None:
        entry, warnings = self.admit(client, request)
        reply = {
            "ok": True,
            "id": entry.number,
            "vip": unpack(entry.identity.vip),
            "addresses": [unpack(entry.identity.vip)],
            "hostname_address": entry.own_address,
            "mac": self.mac_address(entry).hex(),
            "nameserver": self.nameserver,
            "resolv_conf": self._run_dir.resolv_conf,
            "label": entry.identity.name_or_address,
            "warnings": warnings,
            "traps_debuggers": entry.options.allows_signal_tracer,
            "wait_flags": seccomp.wait_flags(),
            "traps_epoll": entry.options.traps_epoll,
            "uses_proxy": entry.options.proxies.used is not None,
            "running_names": self.pool.running_names(),
            **previous_release.REGISTRATION_FLAGS,
        }
        if not self._control.reply(client, reply):
            self._control.drop(client)

    def mac_address(self, entry: ProgramEntry) -> bytes:
        """Return the address for a new program's network device."""
        return derived_mac(self._host_id, entry.identity, entry.hostname)

    def admit(self, client: ControlClient, registration: RegisterProgram) -> tuple[ProgramEntry, list[str]]:
        """Give the client the identity that it requests. Return the program's entry, and warnings for its user."""
        request = check_request(registration.message(), registration.argv, registration.user)
        uid = self._user(request, client)
        pid, container = container_claims.process_of(client, registration)
        if container is None:
            callers_network.check_namespace(client)
        request = self._default_proxy.apply(request, container)
        request = epoll_trap.apply(request, pid, has_reader=self._has_epoll_reader, is_container=container is not None)
        self._check_features(request.options, container)
        confinement.check_enforceable(request.options, container, partial(enforcement.gap_for, self._run_dir.path, pid))
        confinement.check_direct_dns(request.options, self._dns_forward)
        if request.options.io_uring:
            rings.check(pid)
        if container and request.options.generator != SECCOMP:
            raise Refusal("containers can only use the seccomp generator: leave --generator out")
        if container and request.options.host_port:
            raise Refusal("a container cannot reach this machine's localhost: leave --host-port out")
        with closing(Table(self._run_dir.table)) as table:
            # A command in a container that has lost its name still gets that identity, so that health checks run.
            if denied := owners.denied_container(table, container, self._registry.attached()):
                entry = self._registry.claim(request, uid=uid, pid=pid, given=denied)
            else:
                entry = self._claim(table, request, uid, pid)
            entry.container = container
            entry.profile = registration.profile[:_PATH_MAX]
            entry.profile_user = client.uid
            warnings = [] if denied else self._complete(table, entry, client.uid)
        warnings += self._reserve_ports(entry, client.uid)
        client.entry = entry
        warnings += [] if entry.is_private else self._outside_claims.admit(entry.identity)
        self.pool.sample_load()
        self._keeper.put("numbers", {"next": entry.number + 1})
        self._control.reset_timeout(client)
        warnings += group_typo_warnings(key for key, _ in entry.identity.tags)
        warnings += option_warnings(entry.options)
        warnings += epoll_trap.warnings(entry.options, has_reader=self._has_epoll_reader)
        warnings += published_ports.gateway_warnings(entry.options.at, self._run_dir.table)
        if container and not container.is_exec:
            for warning in warnings:
                log.warning("%s: %s", entry.identity.label, warning)
        return entry, warnings

    def _check_features(self, options: ProgramOptions, container: Container | None) -> None:
        """Raises Refusal if the program needs a feature that this switch runs without."""
        is_needed = {
            ProgramFeature.CONTAINERS: container is not None,
            ProgramFeature.KERNEL_GENERATOR: options.generator == KERNEL,
            ProgramFeature.OPENED_PORTS: bool(options.open) or options.forward,
            ProgramFeature.SANDBOXES: options.sandbox,
        }
        provided = {extension.provides for extension in self.extensions}
        for feature in ProgramFeature:
            if is_needed[feature] and feature not in provided:
                raise Refusal(f"this switch runs without {feature.value}: use one that `appswitch up` has started")

    def _user(self, request: ProgramRequest, client: ControlClient) -> int:
        """Return the program's user. Raises SwitchError if the client or this switch may not act for that user."""
        if request.user is not None and client.uid != 0:
            raise SwitchError("only root can run a program as another user: leave --user out")
        uid = client.uid if request.user is None else request.user
        if os.geteuid() not in (0, uid):
            raise SwitchError(
                f"the switch in {self._run_dir} runs as user {os.geteuid()}, who cannot serve a program of user "
                f"{uid}: run the program as that user, or under root's switch or your own"
            )
        return uid

    def _claim(self, table: Table, request: ProgramRequest, uid: int, pid: int) -> ProgramEntry:
        """Claim a name and address. Raises Refusal if the policy reserves them, or they conflict on any host."""
        try:
            owners.check_request(table, request, uid)
        except OSError as error:
            raise Refusal(
                f"the switch cannot record the user ({error.strerror}): free space in {self._run_dir}, then try again"
            ) from None
        return self._registry.claim(
            request,
            uid=uid,
            pid=pid,
            hosts=table if self._cluster.is_member else None,
            is_instance_address=partial(instance_addresses.is_assigned, table, self._registry),
        )

    def _complete(self, table: Table, entry: ProgramEntry, client_uid: int) -> list[str]:
        """Let the extensions complete the identity, check it, and return warnings. A Refusal releases it."""
        try:
            warnings = callers_network.check_units(entry)
            warnings += [warning for extension in self.extensions for warning in extension.admit(entry, client_uid)]
            owners.check_program(table, entry)
            warnings += owners.settle_privacy(table, entry, self._registry.network)
            instance_addresses.assign_to_new(table, self._registry, entry)
            return warnings
        except Refusal, OSError:
            self._registry.release(entry.number)
            raise

    def _reserve_ports(self, entry: ProgramEntry, uid: int) -> list[str]:
        """Reserve its host ports, and return warnings. Raises Refusal, and releases its identity, if one is taken."""
        try:
            for other in published_ports.conflicting_programs(entry, self._registry.entries.values()):
                if published_ports.has_exited(other):
                    self._remove([other])  # the kernel's notification has not arrived yet
            withheld: dict[Exposure, str] = {}
            for extension in self.extensions:
                withheld |= extension.withheld_ports(entry)
            published_ports.reserve(entry, self._registry.entries.values(), uid, without=withheld)
            # An application's runner reports them itself, even if it does not show the program's output.
            return [] if app_tags.MANAGED in dict(entry.identity.tags) else list(withheld.values())
        except Refusal, OSError:
            self._registry.release(entry.number)
            raise

    def attach(self, client: ControlClient, request: AttachDescriptors) -> None:
        """Pass a registered program's descriptors to the children, and reply when they have taken it over."""
        entry = client.entry
        if entry is None or entry.attached:
            raise SwitchError("there is no identity to attach to: use `appswitch run` of the same version")
        traced = entry.options.generator == PTRACE
        entry.device = descriptors.device_kind(request)
        fds = descriptors.group_by_kind(request, client.fds, has_listener=not traced)
        if not entry.is_made_by_root:
            descriptors.check_owner(fds, entry.identity.uid)
        for extension in self.extensions:
            extension.attach(entry, fds)
        entry.fds |= (fds | self.tracers.start(entry)) if traced else fds
        client.fds = []
        if not traced and seccomp.wait_flags():
            entry.fds["calls"] = [call_records.new_file()]
        entry.since = time.time()
        uid = entry.identity.uid
        entry.is_mapped_to_root = uid != 0 and procfs.user_mapped_to_root(entry.pid) == uid
        if request.peers:
            entry.peers = frozenset(request.peers).intersection(self.pool.running_names())
        if siblings := self._registry.siblings(entry):  # they share their acceptors and ports, so also a worker
            entry.worker = siblings[0].worker
            entry.fenced = siblings[0].fenced
        elif (fenced := self._isolation.worker_for(entry.identity.uid)) is None:
            entry.worker = self.pool.assign(entry)
        else:
            entry.worker = fenced
            entry.fenced = "its user's programs have stalled workers"
        entry.attached = True
        client.busy = True
        self._save(entry)
        try:
            with closing(Table(self._run_dir.table)) as table:
                if not users.publish_local(table, [entry.identity.uid]) and policy_heads.head_of(table).current:
                    changes.wake(self._run_dir.table, policy_heads.HEAD)  # another process looks up the user's name
                table.put_program(entry.number, entry.record())
                instance_addresses.publish(table, entry)  # first, or its hostname would briefly be balanced
                table.set_claims(entry.identity.vip, self._registry.claims(entry.identity.vip))
                for extension in self.extensions:
                    extension.update_table(table, entry)
                is_on_other_hosts = any(claim.host for claim in table.claims(entry.identity.vip))
            # No events are requested: EPOLLHUP is reported anyway, when the last process under the filter exits.
            self._loop.watch(entry.listener, 0, partial(self._on_listener, entry))
        except OSError as error:
            log.error("program %d could not be registered: %s", entry.number, error)
            self._remove([entry])
            raise SwitchError(
                f"the switch cannot record the program ({error.strerror or error}): free space in "
                f"{self._run_dir}, then try again"
            ) from None
        except Exception as error:
            log.exception("program %d could not be registered", entry.number)
            self._remove([entry])
            raise SwitchError(f"the switch cannot register the program ({error}): see {self._run_dir.log}") from None
        self.takeovers.on_attach(entry)
        shared = is_on_other_hosts or len(self._registry.sharing(entry.identity.vip)) > 1
        delaying = {type(each).__name__: each for each in self.extensions if each.delays_start(entry)}
        tracer = ("tracer",) if traced or entry.wants_signal_tracer else ()
        self.starting.wait(entry.number, client, shared=shared, also=(*delaying, *tracer))
        for name, extension in delaying.items():
            extension.when_applied(partial(self.starting.on_attached, entry.number, name))
        self._attach_to_relay(entry)
        self._attach_to_worker(entry, again=False)
        self._signal_tracers.on_attach(entry)
        for extension in self.extensions:
            extension.on_programs_changed([entry])
        log.debug("program %d of user %d is %s", entry.number, entry.identity.uid, entry.identity.label)

    def give_up_names(self, client: ControlClient, request: GiveUpNames) -> None:
        """Report an application's ended programs as stopped, including those whose exit has not been noticed yet."""
        parts = (
            each for each in self._registry.attached() if request.file in app_tags.file_digests(each.identity.tags)
        )
        if exited := list(filter(published_ports.has_exited, parts)):
            self._remove(exited)
        self.holds.give_up(client, request)

    def _on_traced(self, number: int, refusal: str | None) -> None:
        if refusal is None or not self._has_asked_for_tracer(number):
            self.starting.on_attached(number, "tracer")
        elif (client := self.starting.forget(number)) is not None:
            self._control.refuse(client, refusal)

    def _has_asked_for_tracer(self, number: int) -> bool:
        """Return False if the program's tracer is the switch's own choice, which must not prevent its start."""
        if (entry := self._registry.entries.get(number)) is None:
            return True
        return entry.options.generator == PTRACE or ALWAYS in (entry.options.restart_calls, entry.options.trap_epoll)

    def _on_ready(self, client: ControlClient) -> None:
        self.launched += 1 if client.is_launcher else 0
        self._control.finish(client, {"ok": True})

    def on_client_timeout(self, client: ControlClient) -> None:
        entry = client.entry
        if entry is not None and entry.attached:
            log.error("worker-%d did not take over program %d in time", entry.worker, entry.number)
            reason = f"the switch's worker does not answer: see {self._run_dir.log}"
            self._control.reply(client, {"ok": False, "error": reason})

    def on_client_close(self, client: ControlClient) -> None:
        """Release the identity of a client that disconnects before it has attached a program."""
        self.confirmations.on_client_close(client)
        self.debugging.on_client_close(client)
        if client.entry is not None:
            self.starting.forget(client.entry.number)
            if not client.entry.attached:
                self._registry.release(client.entry.number)
                self._outside_claims.check_soon()  # it may watch the host only for this program
                self._loop.close_later(published_ports.release(client.entry, self._registry.entries.values()))
                self._shutdown.stop_if_run_dir_lost()

    # Attaching and removing

    def _attach_to_relay(self, entry: ProgramEntry) -> None:
        message = attach_messages.to_relay(entry, answer=self.starting.awaits_relay(entry.number))
        self._children.send(self._relay, message, entry.number)

    def _attach_to_worker(self, entry: ProgramEntry, *, again: bool) -> None:
        self._children.send(self._workers[entry.worker], attach_messages.to_worker(entry, again=again), entry.number)

    def _on_listener(self, entry: ProgramEntry, events: int) -> None:
        if events & (select.EPOLLHUP | select.EPOLLERR):
            self._loop.forget(entry.listener)
            self.tracers.on_program_exit(entry)
            self._exited.append(entry)
            if len(self._exited) == 1:
                self._loop.call_later(0, self._remove_batch)

    def _remove_batch(self) -> None:
        batch = [self._exited.popleft() for _ in range(min(_REMOVAL_BATCH, len(self._exited)))]
        if self._exited:
            self._loop.call_later(0, self._remove_batch)
        self._remove(batch)

    def _remove(self, entries: list[ProgramEntry]) -> None:
        ended = [entry for entry in entries if self._registry.release(entry.number) is not None]
        with suppress(OSError, lmdb.Error):  # these programs must be removed in any case
            self.takeovers.on_exit(ended)
        for entry in ended:
            self._detach(entry)
        try:
            if not self._shutdown.stop_if_run_dir_lost():
                self._delete_rows()
                for extension in self.extensions:
                    extension.on_programs_changed(ended)
        finally:
            for entry in ended:
                self._keeper.drop(f"program/{entry.number}")
                for extension in self.extensions:
                    extension.release(entry)
                self._device_closer.add(entry.fds.pop("device", []))
                self._loop.close_later(fd for fds in entry.fds.values() for fd in fds)
                entry.fds = {}

    def _detach(self, entry: ProgramEntry) -> None:
        self._loop.close_later(published_ports.release(entry, self._registry.entries.values()))
        for child in (self._relay, *self._workers):
            child.forget_program(entry.number)
        self._children.send(self._relay, messages.DetachDevice(entry.number), entry.number)
        self._children.send(self._workers[entry.worker], messages.DetachProgram(entry.number))
        self.worker_fds.forget_program(entry.worker, entry.number)
        self._isolation.on_program_exit(entry)
        self.pool.on_program_exit(entry)
        self._signal_tracers.on_program_exit(entry)
        if (client := self.starting.forget(entry.number)) is not None:
            self._control.drop(client)
        log.debug("program %d (%s) has exited", entry.number, entry.identity.label)
        self._undeleted.append(entry)

    def _delete_rows(self, *, is_retry: bool = False) -> None:
        """Delete the rows of exited programs. Without disk space or descriptors, try again later."""
        try:
            with closing(Table(self._run_dir.table)) as table:
                self._remove_sockets(table, {entry.number for entry in self._undeleted})
                while self._undeleted:
                    entry = self._undeleted[0]
                    self.holds.on_exit(table, entry)
                    table.delete_program(entry.number)
                    table.set_claims(entry.identity.vip, self._registry.claims(entry.identity.vip))
                    instance_addresses.withdraw(table, entry)
                    for extension in self.extensions:
                        extension.update_table(table, entry)
                    del self._undeleted[0]
        except OSError as error:
            if not is_retry:
                log.error("the rows of programs that have exited cannot be removed yet: %s", error)
            self._deletion_retry.start(_DELETION_RETRY_DELAY)

    def _retry_deletion(self) -> None:
        ended = list(self._undeleted)
        if not ended or self._shutdown.is_run_dir_lost:
            return
        self._delete_rows(is_retry=True)
        if not self._undeleted:
            for extension in self.extensions:
                extension.on_programs_changed(ended)

    def _remove_sockets(self, table: Table, programs: set[int]) -> None:
        """Remove the socket files of these programs' listeners, in case their worker has died."""
        try:
            names = os.listdir(f"{self._run_dir}/l")
        except FileNotFoundError:
            return  # the directory was removed
        paths = {row.listener for number in programs for row in table.services(number, TCP)}
        # A file's name is the instance's number, which tells who created it. Its row may be a successor's by now.
        if others := {f"l/{name}" for name in names if program_of(int(name, 16)) in programs} - paths:
            paths |= others - {row.listener for row in table.services(proto=TCP)}
        for path in paths:
            with suppress(FileNotFoundError):  # the worker has removed it
                os.unlink(f"{self._run_dir}/{path}")

    # Workers and the relay

    def on_relay_start(self) -> None:
        # The first program of a shared namespace must be the one that the previous relay served it as.
        for entry in sorted(self._registry.attached(), key=lambda entry: entry.since):
            self._attach_to_relay(entry)

    def on_worker_start(self, child: Child) -> None:
        """Give a new worker its predecessor's stored descriptors, and attach its programs."""
        index = self._workers.index(child)
        self.worker_fds.send_to(index, child)
        for entry in self._registry.programs_of(index):
            self._attach_to_worker(entry, again=True)
        self.worker_fds.send_to(index, child, NOBODY)
        for extension in self.extensions:
            extension.on_worker_start(child)

    def on_stall(self, child: Child, number: int, cause: str) -> None:
        """Move a program (0 if unknown) that has stalled its worker to a dedicated worker, with its siblings."""
        if (worker := self._isolation.on_stall(child, number, cause)) is None:
            return
        stalling = self._registry.entries[number]
        successor = self._workers[worker]
        for entry in (stalling, *self._registry.siblings(stalling)):
            self.worker_fds.move(entry.number, entry.worker, worker)
            entry.worker = worker
            entry.fenced = stalling.fenced
            self._save(entry)
            if successor.alive:
                self.worker_fds.send_to(worker, successor, entry.number)
                self._attach_to_worker(entry, again=True)
        if not successor.alive:
            self._children.start(successor)

    def _set_tags(self, entry: ProgramEntry, tags: Tags) -> None:
        self.tagging.notify_children(entry, tags)

    def _save(self, entry: ProgramEntry) -> None:
        item = entry.stored_item()
        self._keeper.put(f"program/{entry.number}", item.document, item.fds)

    def on_message(self, child: Child, message: Message) -> None:
        match message:
            case messages.Attached(number):
                self.starting.on_attached(number, "relay" if child is self._relay else "worker")
            case messages.ClaimListeners(number) if entry := self._registry.entries.get(number):
                self.takeovers.on_claim(entry)
            case messages.CallInterrupted(number, tid, call) if entry := self._registry.entries.get(number):
                self._signal_tracers.on_interrupted(entry, tid, call)
            case messages.RingDenied(number) if (entry := self._registry.entries.get(number)) and entry.attached:
                log.info("program %d (%s) was denied an io_uring: see --io-uring", number, entry.identity.label)
                entry.was_denied_ring = True
                self._save(entry)
            case messages.HandlerFound(number) if entry := self._registry.entries.get(number):
                self._signal_tracers.on_handler_found(entry)
            case messages.Keep(_, [], number) if entry := self._registry.entries.get(number):
                entry.lacks_copies = True
            case messages.Keep(key, fds, number) if entry := self._registry.entries.get(number):
                self.worker_fds.store(entry.worker, key, number, fds)
            case messages.Forget(key) if child.channel is not None:
                # If the worker has died, its replacement finds the item, and waits for it to be closed.
                self.worker_fds.forget(self._workers.index(child), key, child)
            case messages.Keep(key, fds):
                self.worker_fds.store_without_program(key, fds)
            case messages.Alarm(fds):
                self._loop.close_later(fds)
            case _:
                for extension in self.extensions:
                    extension.on_message(child, message)
