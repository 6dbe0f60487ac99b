"""Attaches containers to the supervisor: serves the OCI runtime, and guards the switch's sockets against them."""

import logging
import signal
from functools import cache, partial

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ChangeLocalServices, ServeContainer
from appswitch.features.containers.supervisor import lost_containers
from appswitch.features.containers.supervisor.engine_namespaces import NamespaceTracker
from appswitch.features.containers.supervisor.local_services import LocalServices
from appswitch.linux.isolation import socket_guard
from appswitch.linux.process import program_processes
from appswitch.linux.process.signalling import SignalDenied
from appswitch.switch import published_ports, unserved_programs
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import ProgramControl, SupervisorExtension
from appswitch.switch.supervisor.programs import container_claims
from appswitch.table.store import Table
from appswitch.trap.extension import ProgramFeature

log = logging.getLogger("appswitch.supervisor")


class Containers(SupervisorExtension):
    """Serves the OCI runtime, tracks the engines' namespaces, and restarts containers that have lost their switch."""

    provides = ProgramFeature.CONTAINERS

    def __init__(self, context: SupervisorContext, programs: ProgramControl) -> None:
        self._context = context
        self.namespaces = NamespaceTracker(context, programs)

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        dispatcher.on(ServeContainer, partial(_serve_runtime, self._context, self.namespaces))
        self._local_services = LocalServices(self._context, membership_path)
        dispatcher.on(ChangeLocalServices, self._local_services.handle)

    def resume_programs(self) -> None:
        _resume_guard(self._context.run_dir, self._context.registry.attached())

    def sync_table(self, table: Table) -> None:
        self.namespaces.update_all(table)

    def on_adopted(self, namespaces: set[int]) -> None:
        lost_containers.kill(self._context, unserved_programs.give_up_containers(self._context.run_dir, namespaces))

    def start(self, *, is_takeover: bool) -> None:
        self._local_services.restore()
        if is_takeover:
            lost_containers.resume(self._context)
        lost_containers.restart_missed(self._context)

    def admit(self, entry: ProgramEntry, client_uid: int) -> list[str]:
        return self.namespaces.complete(entry)

    def update_table(self, table: Table, entry: ProgramEntry) -> None:
        self.namespaces.update_for(table, entry)

    def on_retagged(self, entries: list[ProgramEntry]) -> None:
        self.namespaces.retagged(entries)


def _serve_runtime(
    context: SupervisorContext, engine_namespaces: NamespaceTracker, client: ControlClient, request: ServeContainer
) -> None:
    """Pass the connection of `appswitch-runc`, the OCI runtime, to a new process. Raises SwitchError if refused."""
    # A lazy import would load these in each forked process, and inside the container's mount namespace.
    from appswitch.features.containers.runtime import init, network_sharing, operations

    container_claims.check_root(client)
    if request.firewalled is not None:  # sent by the process forked below, for a network namespace with a firewall
        engine_namespaces.isolate(request.firewalled)
        context.control.reply(client, {"ok": True})
        return
    if request.version != operations.VERSION:
        raise SwitchError("the runtime's version differs from the switch's: run `appswitch container install` again")
    init.seccomp_filter()  # fill the cache before the fork
    entries = [
        entry for entry in context.registry.attached() if entry.container and not published_ports.has_exited(entry)
    ]
    fd = client.sock.fileno()
    guard = _guarded_group(context.run_dir)
    work = partial(operations.serve, fd, context.run_dir, entries, context.registry.egress, guard)
    keep = [fd for entry in entries for kind in ("engine", *network_sharing.NEEDED) for fd in entry.fds.get(kind, ())]
    try:
        context.forks.spawn("appswitch-oci", work, [fd, *keep])
    except OSError as error:
        raise SwitchError(f"the switch cannot start a process for the container ({error}): try again") from None
    context.control.drop(client)


def _guarded_group(run_dir: RunDir) -> str:
    """Return the switch's control group once its sockets are guarded, or "" if they cannot be."""
    try:
        return socket_guard.install(run_dir.path)
    except OSError as error:
        _warn_unguarded(error.strerror or str(error))
        return ""


@cache  # log each cause once
def _warn_unguarded(cause: str) -> None:
    log.warning(
        "containers are confined by Landlock, so an exec cannot inspect their processes: the cgroup hook cannot be "
        "used (%s). See docs/guides/containers.md#the-cgroup-hook",
        cause,
    )


def _resume_guard(run_dir: RunDir, entries: list[ProgramEntry]) -> None:
    """Guard this switch's sockets for the containers that rely on that. If it cannot, end them for a restart."""
    guarded = [entry for entry in entries if entry.container and entry.container.guarded]
    if guarded and not _guarded_group(run_dir):
        for entry in guarded:
            log.error("%s is ended, because this switch cannot confine it: start it again", entry.identity.label)
        for process in program_processes.select(program_processes.scan(), {entry.namespace for entry in guarded}):
            try:
                program_processes.terminate(process, 0, signal.SIGKILL)
            except SignalDenied as denial:
                log.error("%s", denial)
