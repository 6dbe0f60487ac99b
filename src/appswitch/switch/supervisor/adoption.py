"""Hands running programs to a standby process when the switch stops, and adopts them when it starts again.

The *standby* answers the programs' trapped system calls, without network, while no switch runs. Their state is read
from, and written to, the store of the *keeper*, the process that holds a copy of the supervisor's descriptors.
switch/fd_store.py lists its keys.
"""

import errno
import logging
import os
import socket
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial

import lmdb

from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.isolation import namespace
from appswitch.linux.process import vitals
from appswitch.linux.storage import reserve
from appswitch.model.identity import Refusal
from appswitch.switch import published_ports, unserved_programs
from appswitch.switch.fd_store import descriptors, with_prefix
from appswitch.switch.features import Features
from appswitch.switch.registry import entries_of
from appswitch.switch.settings.effective import Settings
from appswitch.switch.standby import access, holds, process
from appswitch.switch.standby.directory import StandbyDirectory
from appswitch.switch.standby.snapshot import Snapshot, running
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.programs.descriptors import close_all
from appswitch.switch.supervisor.programs.programs import Programs
from appswitch.table import store
from appswitch.table.store import Table
from appswitch.trap import loop as trap_loop
from appswitch.trap.addresses import reserved_ports
from appswitch.trap.events import NOBODY
from appswitch.trap.inbound import real_port
from appswitch.trap.options import WorkerSettings

log = logging.getLogger("appswitch.supervisor")

#: Seconds that the standby process may take to answer.
_TIMEOUT = 30.0
#: Bytes that must be free besides the standby's files, for what is written while the switch stops.
_SPARE_SPACE = 256 << 10


def check_standby(context: SupervisorContext) -> None:
    """Create the standby's files and remove them again. Raises SwitchError if they cannot be created."""
    run_dir = context.run_dir
    try:
        with closing(Table(run_dir.table, readonly=True)) as table:
            snapshot = Snapshot.capture(context.keeper.stored, run_dir, table)
        with closing(StandbyDirectory.create(run_dir)) as directory, ExitStack() as cleanup:
            cleanup.callback(directory.remove)
            cleanup.enter_context(directory.set_up())
            _create_files(context, snapshot, directory)
            reserve(f"{directory.run_dir.state}/spare", _SPARE_SPACE)
    except (OSError, lmdb.Error) as error:
        raise SwitchError(
            f"the switch stays up, because it cannot save its programs for the next one in {run_dir.standby} "
            f"({getattr(error, 'strerror', None) or error}): {_remedy(error)}, or use `appswitch down --abandon`, "
            "after which they have no network until you restart them"
        ) from None


def _remedy(error: Exception) -> str:
    if vitals.is_shortage(error):
        return "raise the switch's limit of open files"
    if isinstance(error, FileExistsError):
        return "move that path away"
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EIO):
        return "free a few MiB and some inodes there"
    return "stop the programs first"


def leave_programs(context: SupervisorContext, features: Features) -> None:
    """Start a standby process if programs still run. Call it after the workers have exited."""
    store_items, run_dir = context.keeper.stored, context.run_dir
    if "standby" in store_items or not running(store_items):
        return
    context.keeper.put("standby", {})  # so that the next supervisor starts no second one, should this one die
    snapshot, directories = _capture(context)
    _close_host_ports(context)
    for candidate in directories:
        try:
            pid = _start_standby(context, features, snapshot, candidate)
        except (OSError, SwitchError) as error:
            log.error("cannot keep the programs for the next switch in %s: %s", run_dir, error)
        else:
            log.info("standby process %d serves the programs that still run, without network", pid)
            return


def _capture(context: SupervisorContext) -> tuple[Snapshot, list[RunDir | None]]:
    """Return a snapshot, and the run directories to try for the standby. None stands for a temporary directory."""
    store_items, run_dir = context.keeper.stored, context.run_dir
    if paths.is_lock(run_dir, store_items["lock"].fds[0]):
        with suppress(OSError, lmdb.Error), closing(Table(run_dir.table, readonly=True)) as table:
            return Snapshot.capture(store_items, run_dir, table), [run_dir, None]
    return Snapshot.capture(store_items, run_dir, None), [None]


def _close_host_ports(context: SupervisorContext) -> None:
    """Close the host ports now: the keeper's copies stay open a moment longer, and would block the next switch."""
    for entry in entries_of(context.keeper.stored):
        published_ports.release(entry, ())
    for key, item in with_prefix(context.keeper.stored, "worker/").items():
        is_listener = key.partition("/")[2].startswith(reserved_ports.KEY_PREFIX)
        if is_listener and len(item.fds) > 1:  # a listener's second descriptor is its TCP port for other hosts
            real_port.close(os.dup(item.fds[1]))


def _create_files(context: SupervisorContext, snapshot: Snapshot, directory: StandbyDirectory) -> WorkerSettings:
    """Create the standby's table and other files, and return its settings. Raises OSError."""
    settings = replace(context.roles.worker_settings(0), run_dir=directory.run_dir.path, workers=1)
    store.make(settings.table)
    trap_loop.reserve_files(settings)
    with closing(Table(settings.table)) as table:
        snapshot.restore_listeners(context.run_dir, directory.run_dir, table)
    return settings


def _start_standby(context: SupervisorContext, features: Features, snapshot: Snapshot, run_dir: RunDir | None) -> int:
    with closing(StandbyDirectory.create(run_dir)) as directory, ExitStack() as on_failure:
        on_failure.callback(directory.remove)
        with directory.set_up() as listener:
            settings = _create_files(context, snapshot, directory)
            if run_dir is not None:
                directory.take_mounted(run_dir)
            body = partial(process.run, snapshot, directory, listener, context.run_dir, settings, features)
            keep = [*descriptors(snapshot.items), directory.fd, listener.fileno()]
            pid = context.forks.fork(process.NAME, body, keep)
        on_failure.pop_all()
    return pid


def adopt_programs(context: SupervisorContext, programs: Programs, settings: Settings) -> None:
    """Take over a standby's programs, after the policy is loaded and the start cannot fail, before serving clients."""
    adopted: set[int] = set()
    try:
        snapshot = _fetch(context.run_dir)
    except (OSError, ValueError, SwitchError) as error:
        log.error("cannot adopt the programs of the previous switch: %s", error)
    else:
        if snapshot is not None:
            adopted = _register(context, programs, snapshot, settings)
    for extension in programs.extensions:
        extension.on_adopted(adopted)
    for row in unserved_programs.running(context.run_dir):
        log.warning("process %d (%s) %s", row["pid"], " ".join(row["argv"])[:200], unserved_programs.REMEDY)


def _fetch(run_dir: RunDir) -> Snapshot | None:
    """Restore the listeners and stop the standby process, if there is one. After an error, it keeps running."""
    try:
        directory = StandbyDirectory(run_dir.standby)
    except FileNotFoundError:
        return None
    with closing(directory), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as sock:
        sock.settimeout(_TIMEOUT)
        if not directory.connect(sock):
            return None
        snapshot = Snapshot.receive(sock)
        with closing(Table(run_dir.table)) as table:
            try:
                snapshot.restore_listeners(directory.run_dir, run_dir, table)
            except OSError:
                close_all(descriptors(snapshot.items))
                table.delete_services(table.services())
                for entry in entries_of(snapshot.items):
                    table.delete_program(entry.number)
                raise
        try:
            directory.return_mounted(run_dir)
        except OSError as error:
            log.warning("adopted programs will not see changes to /etc/hosts and /etc/resolv.conf: %s", error)
        with suppress(OSError):  # the standby was killed, so it exits anyway
            sock.send(process.COMMIT, socket.MSG_NOSIGNAL)
            sock.recv(1)
    return snapshot


def _restore_access(run_dir: RunDir, snapshot: Snapshot) -> None:
    item = snapshot.items.get(access.KEY)
    try:
        with closing(Table(run_dir.table)) as table:
            access.restore(item.document if item else None, table)
    except OSError as error:
        log.error("adopted programs must look up outside names again: %s", error)


def _restore_holds(run_dir: RunDir, snapshot: Snapshot) -> None:
    if (item := snapshot.items.get(holds.KEY)) is None:
        return
    try:
        with closing(Table(run_dir.table)) as table:
            holds.restore(item.document, table)
    except OSError as error:
        log.error("the names of programs that have ended are no longer reserved: %s", error)


def _register(context: SupervisorContext, programs: Programs, snapshot: Snapshot, settings: Settings) -> set[int]:
    """Store the programs in the keeper, and resume them as after a supervisor's crash. Return their namespaces."""
    keeper, workers = context.keeper, context.roles.workers
    entries = entries_of(snapshot.items)
    keeper.put("numbers", snapshot.items["numbers"].document)  # the next program's number
    context.children.allow_pids(snapshot.pids)
    programs.pool.distribute(entries)
    for entry in entries:
        entry.fenced = ""  # why it had a worker of its own; it now shares one again
        # Only an explicit setting changes a program's egress, because a plain `run` may have started this switch.
        if not entry.chose_egress and "egress" in settings.options:
            entry.options = replace(entry.options, egress=settings.egress)
        if entry.options.direct_dns and settings.dns_forward == "allowed":
            log.warning("%s loses --direct-dns, because this switch has --dns-forward allowed", entry.identity.label)
            entry.options = replace(entry.options, direct_dns=False)
        taken = [item for item in entry.options.expose if published_ports.other_copy_at(entry, item.places(), entries)]
        try:
            # Permission for its ports was checked at its start.
            published_ports.reserve(entry, entries, os.geteuid(), without=taken)
        except Refusal as refusal:
            log.error("%s is adopted without its published ports: %s", entry.identity.label, refusal)
        item = entry.stored_item()
        keeper.put(f"program/{entry.number}", item.document, item.fds)
        for key, fds in snapshot.for_worker(entry.number).items():
            keeper.put(f"worker/{entry.worker}/{key}", {"number": entry.number}, fds)
    for key, fds in snapshot.without_program().items():
        keeper.put(f"worker/0/{key}", {"number": NOBODY}, fds)
    programs.resume()
    programs.sync_table()
    _restore_access(context.run_dir, snapshot)
    _restore_holds(context.run_dir, snapshot)
    programs.on_relay_start()
    for worker in workers:
        programs.on_worker_start(worker)
    programs.pool.start_needed()
    namespaces = {namespace.of_socket(entry.diags.queries) for entry in entries}
    with suppress(OSError):
        unserved_programs.forget(context.run_dir, namespaces)
    log.info("adopted %d programs of the previous switch", len(entries))
    return namespaces
