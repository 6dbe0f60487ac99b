"""The programs under a switch: from the request for an identity until the last process has ended."""

from __future__ import annotations

import logging
import os
import select
import time
from collections import deque
from contextlib import closing
from functools import partial

from appswitch.channel import messages
from appswitch.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AttachDescriptors, RegisterProgram
from appswitch.linux import systemd_units
from appswitch.model.address import unpack
from appswitch.model.identity import Refusal
from appswitch.model.policy.groups import group_typo_warnings
from appswitch.model.service import program_of
from appswitch.model.virtual_ip import resolver_address
from appswitch.switch import published_ports, publishing, unit_filters
from appswitch.switch.policy import exchange, owners, users
from appswitch.switch.program_request import ProgramRequest, check_request
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor import containers, descriptors, introductions, kernel_programs
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.cluster import Cluster
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client
from appswitch.switch.supervisor.device_closer import DeviceCloser
from appswitch.switch.supervisor.isolation import Isolation
from appswitch.switch.supervisor.open_request import OpenRequests
from appswitch.switch.supervisor.ownership import Ownership
from appswitch.switch.supervisor.sandboxes import Sandboxes
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.starting import StartingPrograms
from appswitch.switch.supervisor.tagging import Tagging
from appswitch.switch.supervisor.tracers import Tracers
from appswitch.switch.supervisor.worker_memory import WorkerMemory
from appswitch.switch.supervisor.worker_pool import WorkerPool
from appswitch.table import changes
from appswitch.table.store import Table
from appswitch.trap.options import PTRACE, SECCOMP

log = logging.getLogger("appswitch.supervisor")

#: Programs that have ended and are dealt with at one go: some 10 ms, then others have their turn.
_AT_ONCE = 16


class Programs:
    """Gives each an identity and a worker, tells the children of it, and removes what it leaves."""

    def __init__(
        self, context: Context, cluster: Cluster, pool: WorkerPool, isolation: Isolation, shutdown: Shutdown
    ) -> None:
        self._run_dir, self._registry, self._loop = context.run_dir, context.registry, context.loop
        self._keeper, self._children, self._control = context.keeper, context.children, context.control
        self._relay, self._workers = context.roles.relay, context.roles.workers
        self._cluster, self._isolation, self._shutdown = cluster, isolation, shutdown
        self.pool = pool
        self._uid = os.geteuid()
        self.nameserver = resolver_address(self._registry.network)
        #: How many the compiled launcher has started under this supervisor.
        self.launched = 0
        self.starting = StartingPrograms(self._loop, self._relay, self._begin)
        self.tracers = Tracers(context, self._on_traced)
        self.kernel = kernel_programs.KernelPrograms(context)
        self.tagging = Tagging(
            context, self._keep, lambda entries: self.sandboxes.retagged(entries), self.kernel.when_compiled
        )
        self.sandboxes: Sandboxes = Sandboxes(context, self.tagging, self._keep)
        self.ownership = Ownership(context)
        self.open_requests = OpenRequests(context, self._keep, self._end)
        self._device_closer = DeviceCloser(context.loop, context.forks)
        #: Programs whose last process has ended, to be dealt with.
        self._over: deque[ProgramEntry] = deque()
        #: Programs that have ended and whose rows are to be removed.
        self._unstruck: list[ProgramEntry] = []
        self._worker_memory = WorkerMemory(context.loop, context.forks, context.keeper, context.children)

    def resume(self) -> None:
        """Take over those of a supervisor that died."""
        self._registry.resume(self._keeper.kept)
        self.sandboxes.resume()
        self._worker_memory.resume()
        for entry in self._registry.entries.values():
            self._loop.watch(entry.listener, 0, partial(self._on_listener, entry))

    def enter_all(self) -> None:
        """Make the table tell of these programs, and no others: it may have been left in the middle of a change."""
        entries = self._registry.entries
        table = Table(self._run_dir.table)
        try:
            users.publish_local(table, {entry.identity.uid for entry in entries.values()})
            self.ownership.refresh(table)
            for number in table.programs().keys() - entries.keys():
                table.delete_program(number)
            for entry in entries.values():
                table.put_program(entry.number, entry.record())
            for vip in {*table.claims_of_host(""), *(entry.identity.vip for entry in entries.values())}:
                table.set_claims(vip, self._registry.claims(vip))
            self.sandboxes.enter_all(table)
        finally:
            table.close()

    # clients ------------------------------------------------------------------------------------------

    def register(self, client: Client, request: RegisterProgram) -> None:
        entry, warnings = self.admit(client, request)
        reply = {
            "ok": True,
            "id": entry.number,
            "vip": unpack(entry.identity.vip),
            "addresses": [unpack(entry.identity.vip)],
            "nameserver": self.nameserver,
            "resolv_conf": self._run_dir.resolv_conf,
            "label": entry.identity.name_or_address,
            "warnings": warnings,
        }
        if not self._control.reply(client, reply):
            self._control.drop(client)

    def admit(self, client: Client, registration: RegisterProgram) -> tuple[ProgramEntry, list[str]]:
        """Give the client the identity that a `register` request asks for. Returns it with warnings for its user."""
        if client.entry is not None:
            raise SwitchError("this connection already has an identity: use `appswitch run` of the same version")
        try:
            request = check_request(registration.message(), registration.argv, registration.user)
            uid = self._user(request, client)
            pid, container = containers.registered(client, registration)
            if container and request.options.generator != SECCOMP:
                raise Refusal("containers can only use the seccomp generator: leave --generator out")
            with closing(Table(self._run_dir.table)) as table:
                if denied := owners.denied_container(table, container, self._registry.attached()):
                    entry, warnings = self._registry.claim(request, uid=uid, pid=pid, given=denied), list[str]()
                    entry.container = container
                else:
                    entry = self._claim(table, request, uid, pid)
                    entry.container = container
                    warnings = self._complete(table, entry, client.uid)
            self._take_ports(entry, client.uid)
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        client.entry = entry
        self.pool.sample_load()
        self._keeper.put("numbers", {"next": entry.number + 1})
        self._control.renew(client)
        warnings += group_typo_warnings(key for key, _ in entry.identity.tags)
        warnings += publishing.warnings(entry.options.at, self._run_dir.table)
        warnings += unit_filters.warnings(systemd_units.of_process(pid), entry.options)
        for sentence in warnings if container and not container.is_exec else ():
            log.warning("%s: %s", entry.identity.label, sentence)
        return entry, warnings

    def _user(self, request: ProgramRequest, client: Client) -> int:
        """Whose the program is. SwitchError when its client may not say so, or this switch not serve that user."""
        if request.user is not None and client.uid != 0:
            raise SwitchError("only root can run a program as another user: leave --user out")
        uid = client.uid if request.user is None else request.user
        if self._uid not in (0, uid):
            raise SwitchError(
                f"the switch in {self._run_dir} runs as user {self._uid}, who cannot serve a program of user "
                f"{uid}: run the program as that user, or under root's switch or your own"
            )
        return uid

    def _claim(self, table: Table, request: ProgramRequest, uid: int, pid: int) -> ProgramEntry:
        """An identity, in view of the policy's owners and, in a cluster, of those on all hosts. Refusal."""
        try:
            owners.check_request(table, request, uid)
        except OSError as error:
            raise Refusal(
                f"the switch cannot record the user ({error.strerror}): free space in {self._run_dir}, then try again"
            ) from None
        return self._registry.claim(request, uid=uid, pid=pid, hosts=table if self._cluster.on else None)

    def _complete(self, table: Table, entry: ProgramEntry, client_uid: int) -> list[str]:
        try:
            kernel_programs.check(entry, client_uid)
            warnings = self.sandboxes.complete(entry)
            owners.check_program(table, entry)
            return warnings
        except Refusal:
            self._registry.release(entry.number)
            raise

    def _take_ports(self, entry: ProgramEntry, uid: int) -> None:
        """Those of this host that it publishes; Refusal, and it has no identity, when one cannot be had."""
        try:
            for other in published_ports.conflicting_programs(entry, self._registry.entries.values()):
                if published_ports.has_exited(other):
                    self._end([other])  # before the kernel's word has come
            published_ports.reserve(entry, self._registry.entries.values(), uid)
        except Refusal:
            self._registry.release(entry.number)
            raise

    def attach(self, client: Client, request: AttachDescriptors) -> None:
        """A registered program has become one: hand its descriptors on, and say so when its worker has taken it."""
        entry = client.entry
        if entry is None or entry.attached:
            raise SwitchError("there is no identity to attach to: use `appswitch run` of the same version")
        traced = entry.options.generator == PTRACE
        entry.device = descriptors.device_kind(request)
        found = descriptors.sort(request, client.fds, has_listener=not traced)
        self.kernel.attach(entry, found)
        entry.fds |= (found | self.tracers.start(entry)) if traced else found
        client.fds = []
        entry.since = time.time()
        fenced = self._isolation.worker_for(entry.identity.uid)
        if fenced is None:
            entry.worker = self.pool.place(entry)
        else:
            entry.worker, entry.fenced = fenced, "its user's programs have stalled workers"
        entry.attached = client.busy = True
        listener = entry.listener
        self._keep(entry)
        try:
            table = Table(self._run_dir.table)
            try:
                if not users.publish_local(table, [entry.identity.uid]) and exchange.head_of(table).current:
                    changes.wake(self._run_dir.table, exchange.HEAD)  # another process looks the name up
                table.put_program(entry.number, entry.record())
                table.set_claims(entry.identity.vip, self._registry.claims(entry.identity.vip))
                self.sandboxes.enter(table, entry)
            finally:
                table.close()
            # Without events: what is left is EPOLLHUP, when the last process under the filter has ended.
            self._loop.watch(listener, 0, partial(self._on_listener, entry))
        except OSError as error:
            log.error("program %d could not be registered: %s", entry.number, error)
            self._end([entry])
            raise SwitchError(
                f"the switch cannot record the program ({error.strerror or error}): free space in "
                f"{self._run_dir}, then try again"
            ) from None
        except Exception as error:
            log.exception("program %d could not be registered", entry.number)
            self._end([entry])
            raise SwitchError(f"the switch cannot register the program ({error}): see {self._run_dir.log}") from None
        shared = len(self._registry.sharing(entry.identity.vip)) > 1
        has_hooks = "hooks" in entry.fds
        self.starting.wait(entry.number, client, shared=shared, also=("compiler",) * has_hooks + ("tracer",) * traced)
        if has_hooks:
            self.kernel.when_compiled(partial(self.starting.taken, entry.number, "compiler"))
        self._introduce_to_relay(entry)
        self._introduce_to_worker(entry, again=False)
        log.debug("program %d of user %d is %s", entry.number, entry.identity.uid, entry.identity.label)

    def _on_traced(self, number: int, refusal: str | None) -> None:
        if refusal is None:
            self.starting.taken(number, "tracer")
        elif (client := self.starting.forget(number)) is not None:
            self._control.refuse(client, refusal)

    def _begin(self, client: Client) -> None:
        self.launched += client.is_launcher
        self._control.reply(client, {"ok": True})
        self._control.drop(client)

    def late(self, client: Client) -> None:
        entry = client.entry
        if entry is not None and entry.attached:
            log.error("worker-%d did not take over program %d in time", entry.worker, entry.number)
            reason = f"the switch's worker does not answer: see {self._run_dir.log}"
            self._control.reply(client, {"ok": False, "error": reason})

    def gone(self, client: Client) -> None:
        """An identity that no program got is free again."""
        self.tagging.gone(client)
        if client.entry is not None:
            self.starting.forget(client.entry.number)
            if not client.entry.attached:
                self._registry.release(client.entry.number)
                self._loop.close_later(published_ports.release(client.entry, self._registry.entries.values()))
                self._shutdown.end_if_lost()

    # their lives --------------------------------------------------------------------------------------

    def _introduce_to_relay(self, entry: ProgramEntry) -> None:
        told = introductions.to_relay(entry, answer=self.starting.awaits_relay(entry.number))
        self._children.tell(self._relay, entry.number, told)

    def _introduce_to_worker(self, entry: ProgramEntry, *, again: bool) -> None:
        self._children.tell(self._workers[entry.worker], entry.number, introductions.to_worker(entry, again=again))

    def _on_listener(self, entry: ProgramEntry, events: int) -> None:
        if events & (select.EPOLLHUP | select.EPOLLERR):
            self._loop.forget(entry.listener)
            self.tracers.ended(entry)
            self._over.append(entry)
            if len(self._over) == 1:
                self._loop.call_later(0, self._end_some)

    def _end_some(self) -> None:
        some = [self._over.popleft() for _ in range(min(_AT_ONCE, len(self._over)))]
        if self._over:
            self._loop.call_later(0, self._end_some)
        self._end(some)

    def _end(self, entries: list[ProgramEntry]) -> None:
        """The last processes of these programs have ended: nothing of them stays."""
        ended = [entry for entry in entries if self._registry.release(entry.number) is not None]
        for entry in ended:
            self._part(entry)
        try:
            if not self._shutdown.end_if_lost():
                self._strike_out()
        finally:
            for entry in ended:
                self._keeper.drop(f"program/{entry.number}")
                self.kernel.left(entry)
                self._device_closer.add(entry.fds.pop("device", []))
                self._loop.close_later(fd for fds in entry.fds.values() for fd in fds)
                entry.fds = {}

    def _part(self, entry: ProgramEntry) -> None:
        """Tell all who know of a program that has ended."""
        self._loop.close_later(published_ports.release(entry, self._registry.entries.values()))
        for child in (self._relay, *self._workers):
            child.forget_program(entry.number)
        self._children.tell(self._relay, entry.number, messages.DetachDevice(entry.number))
        self._worker_memory.forget_program(entry.worker, entry.number)
        self._isolation.left(entry)
        self.pool.left(entry)
        if (client := self.starting.forget(entry.number)) is not None:
            self._control.drop(client)
        log.debug("program %d (%s) has exited", entry.number, entry.identity.label)
        self._unstruck.append(entry)

    def _strike_out(self) -> None:
        """Nothing of programs that have ended stays in the table; a full disk keeps it until the next one ends."""
        ended, self._unstruck = self._unstruck, []
        self._remove_sockets({entry.number for entry in ended})
        table = Table(self._run_dir.table)
        try:
            for entry in ended:
                try:
                    table.delete_program(entry.number)
                    table.set_claims(entry.identity.vip, self._registry.claims(entry.identity.vip))
                    self.sandboxes.enter(table, entry)
                except OSError as error:
                    log.error(
                        "the rows of program %d, which has exited, cannot be removed yet: %s", entry.number, error
                    )
                    self._unstruck.append(entry)
        finally:
            table.close()

    def _remove_sockets(self, programs: set[int]) -> None:
        """The files of their listeners, which no worker may live to remove."""
        try:
            names = os.listdir(f"{self._run_dir}/l")
        except FileNotFoundError:
            return  # somebody has removed them all
        for name in names:
            if program_of(int(name, 16)) in programs:  # each has the number of its instance
                try:
                    os.unlink(f"{self._run_dir}/l/{name}")
                except FileNotFoundError:
                    pass  # its worker was faster

    # workers and the relay ----------------------------------------------------------------------------

    def greet_relay(self) -> None:
        """It has been started: tell it of all programs."""
        for entry in self._registry.attached():
            self._introduce_to_relay(entry)

    def greet_worker(self, child: Child) -> None:
        """It has been started: tell it of its programs, and give it what the one before had kept."""
        index = self._workers.index(child)
        self._worker_memory.hand_on(index, child)
        for entry in self._registry.programs_of(index):
            self._introduce_to_worker(entry, again=True)

    def held_up(self, child: Child, number: int, how: str) -> None:
        """A program (0: not known which) does not let its worker go on: have another serve it."""
        worker = self._isolation.held_up(child, number, how)
        if worker is None:
            return
        entry, successor = self._registry.entries[number], self._workers[worker]
        self._worker_memory.move(number, entry.worker, worker)
        entry.worker = worker
        self._keep(entry)
        if successor.alive:
            self._worker_memory.hand_on(worker, successor, number)
            self._introduce_to_worker(entry, again=True)
        else:
            self._children.start(successor)

    def _keep(self, entry: ProgramEntry) -> None:
        """For the supervisor after this one."""
        fds = [fd for fds in entry.fds.values() for fd in fds]
        self._keeper.put(f"program/{entry.number}", entry.document(), fds)

    def heard(self, child: Child, message: Message) -> None:
        """A worker or the relay has said something."""
        match message:
            case messages.Attached(number):
                self.starting.taken(number, "relay" if child is self._relay else "worker")
            case messages.Compiled(request):
                self.kernel.compiled(request)
            case messages.Keep(key, fds, number) if entry := self._registry.entries.get(number):
                self._worker_memory.keep(entry.worker, key, number, fds)
            case messages.Forget(key) if child.control is not None:
                # If it has died already: its successor will find this left over, and wait for its end.
                self._worker_memory.forget(self._workers.index(child), key, child)
            case messages.Keep(fds=fds) | messages.Alarm(fds):
                self._loop.close_later(fds)
