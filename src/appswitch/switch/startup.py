"""Starts a switch, in the foreground or the background, and ensures that a run directory has only one.

Its first process, the *keeper*, holds the state that must survive a crash, and forks the *supervisor*, which serves.
"""

import fcntl
import logging
import os
import resource
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch import __version__
from appswitch.control import last_failure, paths
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import features as kernel_features
from appswitch.linux.isolation import control_groups
from appswitch.linux.process import forked, priority
from appswitch.linux.process.processes import close_others
from appswitch.switch import logfile, unserved_programs
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.fd_store import STOPPING_KEY, FdStore, ProcessLink, StoredItem
from appswitch.switch.features import Features
from appswitch.switch.keeper import Keeper, inherited, send
from appswitch.switch.registry import Registry
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor.supervisor import Supervisor
from appswitch.table.store import MAP_SIZE

log = logging.getLogger("appswitch.supervisor")

#: Each process maps the whole service table; the largest needs about 60 MiB more when idle.
MIN_ADDRESS_SPACE = MAP_SIZE + (128 << 20)


def check_address_space() -> None:
    """Raise SwitchError if a switch cannot run under this process's RLIMIT_AS."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if 0 <= limit < MIN_ADDRESS_SPACE:
        raise SwitchError(
            f"virtual memory is limited to {limit >> 10} KiB, and the switch needs {MIN_ADDRESS_SPACE >> 10} KiB to "
            "map its service table: raise `ulimit -v` (systemd's LimitAS=), or limit real memory with MemoryMax="
        )


def lock_run_dir(run_dir: RunDir, uid: int) -> int | None:
    """Create, lock and clear the run directory. Return the lock, or None if a switch has it. Raises SwitchError."""
    while True:
        paths.prepare(run_dir, uid)
        try:
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
            fd = os.open(run_dir.lock, flags, 0o600)
        except FileNotFoundError:
            continue  # a switch that was stopping has just removed the directory
        except OSError as error:
            raise SwitchError(
                f"cannot open {run_dir.lock} ({error.strerror}): fix that, or choose another directory with --run-dir"
            ) from None
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if paths.is_lock(run_dir, fd):
                with suppress(OSError):  # the list cannot be saved
                    unserved_programs.save_survivors(run_dir, crashed=True)
                paths.wipe(run_dir, keep_log=True)
                last_failure.clear(run_dir)
                return fd
        except BlockingIOError:
            os.close(fd)
            return None
        os.close(fd)


def serve(settings: Settings, features: Features, lock: int, level: int, ready: Callable[[], None]) -> None:
    """Run the switch until it stops, logging to stderr. Call `ready` once it is up, or else raise SwitchError."""
    _set_up_process(settings.run_dir, level)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    if os.geteuid() == 0 and (group := control_groups.own()) is not None:
        control_groups.enter_below(group, settings.run_dir.path)  # for the socket guard, before any socket exists
    store = {"lock": StoredItem({}, [lock]), "settings": StoredItem(settings.document() | {"level": level})}
    Keeper(partial(_supervise, settings, features), store).start(ready)


def _set_up_process(run_dir: RunDir, level: int) -> None:
    """Set up logging. In the background, also take the workers' priority, so that they cannot starve this process."""
    logfile.configure(run_dir.log, level)
    if logfile.is_ours(run_dir.log):
        priority.raise_priority()


def succeed(memory: int, features: Features) -> None:
    """Run the keeper after an exec for a restart or an upgrade (`keeper.execute`). `memory` is its state's memfd."""
    store, link = inherited(memory)
    with suppress(ValueError):  # the variable may name a feature that only another version has
        kernel_features.leave_out(os.environ.get(kernel_features.ENVIRONMENT, ""))
    try:
        document = store["settings"].document
        _set_up_process(RunDir(document["run_dir"]), document["level"])
        settings = Settings.of(document)
        Registry(settings.network).resume(store)  # fail now if any of the state cannot be parsed
    except Exception as error:
        log.error("cannot read the running switch's state: %r", error)
        send(link, messages.UpgradeRefused(f"it cannot read the running switch's state ({error!r})"))
        return
    with suppress(FileNotFoundError):  # a switch outlives its run directory while programs run
        os.chdir(settings.run_dir.path)
    log.info("a keeper of version %s takes over", __version__)
    Keeper(partial(_supervise, settings, features), store).take_over(link)


def _supervise(settings: Settings, features: Features, store: FdStore, link: ProcessLink) -> None:
    supervise = partial(_supervise, settings, features)
    supervisor = Supervisor(
        settings, features, store, link, lambda store, link: Keeper(supervise, store).take_over(link)
    )
    if STOPPING_KEY in store:
        supervisor.finish()
        return
    try:
        supervisor.open()
    except SwitchError as error:
        supervisor.fail(str(error))
        return
    supervisor.run()


def serve_in_background(settings: Settings, features: Features, lock: int, level: int) -> None:
    """Start the switch detached from this process and terminal, and wait until it is up. Raises SwitchError."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # a caller that ignores it would leave nothing to wait for
    read, write = os.pipe()

    def detach() -> None:
        os.close(read)
        os.setsid()
        try:
            pid = os.fork()
        except OSError as error:
            _report(write, f"the switch could not be started ({error.strerror}): raise the limit of processes")
            return
        if pid == 0:
            _run_daemon(settings, features, lock, level, write)

    if (child := os.fork()) == 0:
        forked.run_and_exit("the switch", detach)
    os.close(write)
    os.close(lock)
    os.waitpid(child, 0)
    with open(read, "rb") as pipe:
        result = pipe.read()
    if result != b"up":
        reason = result.decode(errors="replace") or f"the switch could not be started: see {settings.run_dir.log}"
        raise SwitchError(reason)


def _run_daemon(settings: Settings, features: Features, lock: int, level: int, report: int) -> None:
    """Run the switch in the detached process. Writes "up", or an error message, to the pipe `report`."""

    def ready() -> None:
        _report(report, "up")
        os.close(report)

    code = 1
    try:
        # Move them above the standard descriptors, some of which may have been closed.
        report, lock = (fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3) for fd in (report, lock))
        close_others({0, 1, 2, report, lock})
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        for number, (path, mode) in enumerate((("/dev/null", os.O_RDWR), (settings.run_dir.log, flags))):
            fd = os.open(path, mode, 0o600)
            os.dup2(fd, number)
            if fd > 2:
                os.close(fd)
        os.dup2(1, 2)
        os.chdir(settings.run_dir.path)  # otherwise the caller's directory could not be unmounted
        if (group := control_groups.own()) is not None and group.is_session:
            control_groups.enter_own(group, settings.run_dir.path)
        serve(settings, features, lock, level, ready)
        code = 0
    except SwitchError as error:
        remove_run_dir(settings.run_dir, lock)
        _report(report, str(error))
    except Exception as error:
        log.exception("the switch has failed")
        _report(report, f"the switch could not be started ({error}): see {settings.run_dir.log}")
    os._exit(code)


def _report(fd: int, text: str) -> None:
    with suppress(OSError):  # the command was interrupted, or the pipe was closed when the switch came up
        os.write(fd, text.encode(errors="backslashreplace"))
