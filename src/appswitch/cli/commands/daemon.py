"""`appswitch daemon`: the main process of the systemd unit.

It starts the switch with `appswitch up`, and waits for a signal or for the switch to exit. The switch runs in separate
processes, so it survives a restart of the unit.
"""

import fcntl
import hashlib
import os
import signal
import socket
import subprocess
import threading
from pathlib import Path

from appswitch.cli.autostart import own_command
from appswitch.cli.main import warn
from appswitch.cli.parsing.options import RUN_DIR, Command, Values
from appswitch.cli.settings.sources import collect
from appswitch.cluster.router import membership
from appswitch.control import client, last_failure, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import StopSwitch
from appswitch.linux import storage
from appswitch.linux.host import journal
from appswitch.switch import logfile
from appswitch.switch.settings.spec import SWITCH_SETTINGS

_RESTART_SIGNAL = signal.SIGUSR2
#: This byte, written to the pipe of signal numbers, means that the switch has exited.
_SWITCH_EXITED = 0
_SIGNALS = {signal.SIGTERM, signal.SIGINT, _RESTART_SIGNAL}
_OLD_SETTINGS_WARNING = (
    "programs are running, so the switch keeps its old settings: to apply new ones, stop the programs and restart "
    "the unit"
)


def main(values: Values) -> int:
    notify_socket = os.environ.pop("NOTIFY_SOCKET", "")
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, os.geteuid())
    # A signal that arrives during startup is queued in the pipe.
    signal_pipe, wakeup_fd = os.pipe()
    os.set_blocking(wakeup_fd, False)
    signal.set_wakeup_fd(wakeup_fd)
    for handled in _SIGNALS:
        signal.signal(handled, lambda *_: None)
    status = _start(values, run_dir)
    if journal.is_standard_error():
        logfile.copy_to_journal(run_dir.log)
    lock = os.open(run_dir.lock, os.O_RDONLY)
    threading.Thread(target=_wait_for_exit, args=(lock, wakeup_fd), daemon=True).start()
    _notify(notify_socket, f"READY=1\nSTATUS={status}")
    [signum] = os.read(signal_pipe, 1)
    if signum == _SWITCH_EXITED:
        run_dir_remains = paths.is_lock(run_dir, lock)  # a clean stop removes it
        if reason := last_failure.read(run_dir):
            log = run_dir.log if run_dir_remains else run_dir.last_log
            raise SwitchError(f"the switch stopped because {reason}: see {log}")
        if run_dir_remains:
            raise SwitchError(f"the switch was killed: see {run_dir.log}, and restart its programs")
        return 0
    return 0 if signum == _RESTART_SIGNAL else _run_appswitch(run_dir, "down", "--abandon")


def _start(values: Values, run_dir: RunDir) -> str:
    """Start the switch, or upgrade the running one. Return a line for `systemctl status`."""
    config = collect(values, os.environ, os.geteuid())
    given = {setting.key: texts for setting, texts in config.given.items()}
    digest, digest_file = hashlib.sha256(repr(given).encode()).hexdigest(), Path(run_dir.state, "settings-digest")
    # The digest shows whether the settings have changed. Its file is missing if this command did not start the switch.
    unchanged = digest_file.exists() and digest_file.read_text() == digest
    outdated = not unchanged and not _stop_if_unused(run_dir)
    if _run_appswitch(run_dir, "up", "--upgrade", *_up_options(run_dir)) != 0:
        raise SwitchError("the switch did not start: the previous line says why")
    if outdated:
        warn(_OLD_SETTINGS_WARNING)
        return _OLD_SETTINGS_WARNING
    try:
        storage.write_atomically(str(digest_file), digest.encode())
    except OSError as error:
        effect = "the next restart will assume that the settings have changed"
        warn(f"cannot write {digest_file} ({error.strerror}): {effect}")
    return f"up in {run_dir}"


def _up_options(run_dir: RunDir) -> list[str]:
    """Return the options for `appswitch up`, which depend on whether a switch is already running."""
    if client.is_up(run_dir, uid=os.geteuid()):
        return ["--keep-settings"]
    # A unit has its environment at every start, so a variable that is absent was removed on purpose.
    last_membership = membership.load(paths.membership_file(run_dir, os.environ, os.geteuid()))
    saved = last_membership.options if last_membership else {}
    keys = sorted(setting.key for setting in SWITCH_SETTINGS if setting.key in saved)
    empty = {setting.key for setting in SWITCH_SETTINGS if not os.environ.get(setting.variable, "unset").strip()}
    return [f"--reset={key}" for key in keys if saved[key].origin == membership.ENVIRONMENT and key not in empty]


def _stop_if_unused(run_dir: RunDir) -> bool:
    """Stop the switch unless programs are running under it. Return whether it is down now."""
    if (connection := client.connect(run_dir, uid=os.geteuid())) is not None:
        with connection:
            try:
                connection.request(StopSwitch(force=False))
            except client.Refused:
                return False
            connection.wait_closed()
    return True


def _run_appswitch(run_dir: RunDir, *args: str) -> int:
    """Run an `appswitch` command in a new process, because a newer version may have been installed meanwhile."""
    return subprocess.run(own_command(*args, "--run-dir", run_dir.path)).returncode


def _wait_for_exit(lock: int, wakeup_fd: int) -> None:
    """Block until the switch releases its lock file, then wake the main thread."""
    fcntl.flock(lock, fcntl.LOCK_SH)
    os.write(wakeup_fd, bytes([_SWITCH_EXITED]))


def _notify(notify_socket: str, text: str) -> None:
    """Send a state change to systemd, as sd_notify(3) does."""
    if notify_socket:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(text.encode(), "\0" + notify_socket[1:] if notify_socket.startswith("@") else notify_socket)


COMMAND = Command(
    "daemon",
    "[OPTIONS]",
    "Start the switch for systemd, or take over the running one, and stay in the foreground.",
    (RUN_DIR,),
    main,
    """
appswitch.service runs this command. The settings come from the file and the environment: see `appswitch config
--help`.
SIGTERM stops the switch. SIGUSR2 stops only this process, so that a restart of the unit does not interrupt
programs.
A restart applies changed settings if no program is running. Otherwise it reports that the old ones remain.""",
)
