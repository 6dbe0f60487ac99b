"""`appswitch daemon`: the main process of systemd's unit. The switch runs beside it, and so outlives a restart."""

from __future__ import annotations

import fcntl
import hashlib
import os
import signal
import socket
import subprocess
import threading
from pathlib import Path

from appswitch.cli.main import warn
from appswitch.cli.options import RUN_DIR, Command, Values
from appswitch.cli.settings.sources import collect
from appswitch.cli.starting import own_command
from appswitch.control import client, last_failure, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import StopSwitch
from appswitch.linux import journal, storage
from appswitch.switch import logfile, membership
from appswitch.switch.settings.spec import SWITCH_SETTINGS

_RESTART = signal.SIGUSR2
#: Among the numbers of signals: the switch has ended.
_ENDED = 0
_SIGNALS = {signal.SIGTERM, signal.SIGINT, _RESTART}
_OLD_SETTINGS = (
    "programs are running, so the switch keeps its old settings: to apply new ones, stop the programs and restart "
    "the unit"
)


def main(values: Values) -> int:
    manager = os.environ.pop("NOTIFY_SOCKET", "")
    run_dir = client.home(values.one("--run-dir"), os.environ, os.geteuid())
    # A signal that comes during the start waits in the pipe.
    signals, wake_up = os.pipe()
    os.set_blocking(wake_up, False)
    signal.set_wakeup_fd(wake_up)
    for each in _SIGNALS:
        signal.signal(each, lambda *_: None)
    status = _start(values, run_dir)
    if journal.is_standard_error():
        logfile.copy_to_journal(run_dir.log)
    lock = os.open(run_dir.lock, os.O_RDONLY)
    threading.Thread(target=_await_end, args=(lock, wake_up), daemon=True).start()
    _notify(manager, f"READY=1\nSTATUS={status}")
    [number] = os.read(signals, 1)
    if number == _ENDED and (reason := last_failure.read(run_dir)):
        log = run_dir.log if paths.is_lock(run_dir, lock) else run_dir.last_log
        raise SwitchError(f"the switch stopped because {reason}: see {log}")
    if number == _ENDED and paths.is_lock(run_dir, lock):
        raise SwitchError(f"the switch was killed: see {run_dir.log}, and restart its programs")
    return 0 if number in (_RESTART, _ENDED) else _call(run_dir, "down", "--force")


def _start(values: Values, run_dir: RunDir) -> str:
    """Start the switch, or renew the one that is up. Returns a line for `systemctl status`."""
    config = collect(values, os.environ, os.geteuid())
    given = {setting.key: texts for setting, texts in config.given.items()}
    digest, note = hashlib.sha256(repr(given).encode()).hexdigest(), Path(run_dir.state, "settings-digest")
    same = note.exists() and note.read_text() == digest  # a switch that somebody else has started has no note
    outdated = not same and not _end_if_unused(run_dir)
    if _call(run_dir, "up", "--upgrade", *_up_options(run_dir)) != 0:
        raise SwitchError("the switch did not start: the previous line says why")
    if outdated:
        warn(_OLD_SETTINGS)
        return _OLD_SETTINGS
    try:
        storage.write_atomically(str(note), digest.encode())
    except OSError as error:
        warn(f"cannot write {note} ({error.strerror}): the next restart will assume that the settings have changed")
    return f"up in {run_dir}"


def _up_options(run_dir: RunDir) -> list[str]:
    if (connection := client.connect(run_dir, uid=os.geteuid())) is not None:
        connection.close()
        return ["--keep-settings"]
    # A unit has its environment at every start, so a variable that is absent was removed on purpose.
    last = membership.recall(membership.memory_path(run_dir, os.environ, os.geteuid()))
    saved = last.options if last else {}
    return [
        f"--reset={name}"
        for name in sorted(setting.key for setting in SWITCH_SETTINGS)
        if name in saved and saved[name].origin == membership.ENVIRONMENT
    ]


def _end_if_unused(run_dir: RunDir) -> bool:
    connection = client.connect(run_dir, uid=os.geteuid())
    if connection is not None:
        with connection:
            try:
                connection.request(StopSwitch(force=False))
            except client.Refused:
                return False
            connection.wait_end()
    return True


def _call(run_dir: RunDir, *words: str) -> int:
    """In a new process, for a newer version may be installed by now."""
    return subprocess.run([*own_command(), *words, "--run-dir", run_dir.path]).returncode


def _await_end(lock: int, wake_up: int) -> None:
    fcntl.flock(lock, fcntl.LOCK_SH)
    os.write(wake_up, bytes([_ENDED]))


def _notify(manager: str, text: str) -> None:
    """sd_notify(3)."""
    if manager:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(text.encode(), "\0" + manager[1:] if manager.startswith("@") else manager)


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
