"""Serves the OCI runtime's requests, and guards the switch's sockets against containers."""

import logging
import signal
from functools import cache, partial

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ServeContainer
from appswitch.features.containers.supervisor.engine_namespaces import NamespaceTracker
from appswitch.linux.isolation import socket_guard
from appswitch.linux.process import program_processes
from appswitch.linux.process.signalling import SignalDenied
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import container_claims

log = logging.getLogger("appswitch.supervisor")


def serve_runtime(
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


def resume_guard(run_dir: RunDir, entries: list[ProgramEntry]) -> None:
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
