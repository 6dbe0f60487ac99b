"""Bringing a switch up: one only for a run directory, in the background or in the foreground."""

from __future__ import annotations

import fcntl
import logging
import os
import resource
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch import __version__
from appswitch.channel import messages
from appswitch.control import last_failure, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import control_groups, features, priority
from appswitch.switch import logfile, unserved_programs
from appswitch.switch.cleanup import remove_run_dir
from appswitch.switch.fd_store import Item, Kept, Line
from appswitch.switch.keeper import Keeper, inherited, send
from appswitch.switch.processes import close_others
from appswitch.switch.registry import Registry
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor.supervisor import Supervisor
from appswitch.table.store import MAP_SIZE

log = logging.getLogger("appswitch.supervisor")

#: Each process maps the whole service table; the largest needs about 60 MiB more when idle.
MIN_ADDRESS_SPACE = MAP_SIZE + (128 << 20)


def check_address_space() -> None:
    """Raises SwitchError if a switch cannot run under this process's RLIMIT_AS."""
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    if 0 <= limit < MIN_ADDRESS_SPACE:
        raise SwitchError(
            f"virtual memory is limited to {limit >> 10} KiB, and the switch needs {MIN_ADDRESS_SPACE >> 10} KiB to "
            "map its service table: raise `ulimit -v` (systemd's LimitAS=), or limit real memory with MemoryMax="
        )


def occupy(run_dir: RunDir, uid: int) -> int | None:
    """Make the run directory, take the lock that its supervisor holds for life, and clear what a dead switch left.

    Returns the lock file's descriptor; None while another has it. SwitchError when the directory cannot be used.
    """
    while True:
        paths.prepare(run_dir, uid)
        try:
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
            fd = os.open(run_dir.lock, flags, 0o600)
        except FileNotFoundError:
            continue  # a switch that went down has just removed the directory
        except OSError as error:
            raise SwitchError(
                f"cannot open {run_dir.lock} ({error.strerror}): fix that, or choose another directory with --run-dir"
            ) from None
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if paths.is_lock(run_dir, fd):
                with suppress(OSError):  # it cannot be written down
                    unserved_programs.note(run_dir, crashed=True)
                paths.wipe(run_dir, keep_log=True)
                last_failure.clear(run_dir)
                return fd
        except BlockingIOError:
            os.close(fd)
            return None
        os.close(fd)


def serve(settings: Settings, lock: int, level: int, ready: Callable[[], None]) -> None:
    """Be the switch, with the keeper in this process, until it goes down; log to standard error.

    SwitchError when it does not come up; `ready` is called when it has.
    """
    _begin(settings.run_dir, level)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    kept = {"lock": Item({}, [lock]), "settings": Item(settings.document() | {"level": level})}
    Keeper(partial(_supervise, settings), kept).start(ready)


def _begin(run_dir: RunDir, level: int) -> None:
    """Log; and in the background be no worse off than the workers, which would let nobody else have their turn."""
    logfile.configure(run_dir.log, level)
    if logfile.is_ours(run_dir.log):
        priority.favour_own()


def succeed(memory: int) -> None:
    """Run a keeper that was executed for a restart or an upgrade (`keeper.execute`), until the switch is down."""
    kept, line = inherited(memory)
    with suppress(ValueError):  # the name of a feature that only another version has
        features.leave_out(os.environ.get(features.ENVIRONMENT, ""))
    try:
        document = kept["settings"].document
        _begin(RunDir(document["run_dir"]), document["level"])
        settings = Settings.of(document)
        Registry(settings.network).resume(kept)  # whatever cannot be understood is found now
    except Exception as error:
        log.error("cannot read the running switch's state: %r", error)
        send(line, messages.UpgradeRefused(f"it cannot read the running switch's state ({error!r})"))
        return
    with suppress(FileNotFoundError):  # a switch outlives its run directory while programs run
        os.chdir(settings.run_dir.path)
    log.info("a keeper of version %s takes over", __version__)
    Keeper(partial(_supervise, settings), kept).take_over(line)


def _supervise(settings: Settings, kept: Kept, line: Line) -> None:
    """Be the supervisor, in this process."""
    supervise = partial(_supervise, settings)
    supervisor = Supervisor(settings, kept, line, lambda kept, line: Keeper(supervise, kept).take_over(line))
    if "end" in kept:
        supervisor.finish()
        return
    try:
        supervisor.open()
    except SwitchError as error:
        supervisor.fail(str(error))
        return
    supervisor.run()


def serve_in_background(settings: Settings, lock: int, level: int) -> None:
    """Start the switch detached from this process and terminal; returns when it serves. SwitchError if it does not."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # a caller that ignores it would leave nothing to wait for
    read, write = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.close(read)
            os.setsid()
            if os.fork() == 0:
                _be_daemon(settings, lock, level, write)
        finally:
            os._exit(0)
    os.close(write)
    os.close(lock)
    os.waitpid(child, 0)
    with open(read, "rb") as pipe:
        said = pipe.read()
    if said != b"up":
        reason = said.decode(errors="replace") or f"the switch could not be started: see {settings.run_dir.log}"
        raise SwitchError(reason)


def _be_daemon(settings: Settings, lock: int, level: int, report: int) -> None:
    """In the detached process: `report` is told `up`, or why not."""

    def ready() -> None:
        os.write(report, b"up")
        os.close(report)

    code = 1
    try:
        # Out of the way of the standard descriptors, some of which may have been closed.
        report, lock = (fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 3) for fd in (report, lock))
        close_others({0, 1, 2, report, lock})
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        for number, (path, mode) in enumerate((("/dev/null", os.O_RDWR), (settings.run_dir.log, flags))):
            fd = os.open(path, mode, 0o600)
            os.dup2(fd, number)
            if fd > 2:
                os.close(fd)
        os.dup2(1, 2)
        os.chdir(settings.run_dir.path)  # or the caller's could not be unmounted
        if (group := control_groups.own()) is not None and group.is_session:
            control_groups.enter_own(group, settings.run_dir.path)
        serve(settings, lock, level, ready)
        code = 0
    except SwitchError as error:
        remove_run_dir(settings.run_dir, lock)
        _report(report, str(error))
    except Exception as error:
        log.exception("the switch has failed")
        _report(report, f"the switch could not be started ({error}): see {settings.run_dir.log}")
    os._exit(code)


def _report(fd: int, text: str) -> None:
    try:
        os.write(fd, text.encode(errors="backslashreplace"))
    except OSError:
        pass  # it was up already
