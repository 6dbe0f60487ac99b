"""Stops an unreachable switch, such as one from before a logout, if it keeps an application from starting.

Otherwise it is left alone, because it still serves its programs.
"""

import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from urllib.parse import urlsplit

from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.plan import Plan
from appswitch.app.session import IncompatibleRunner, Session
from appswitch.app.store.state import StateDir
from appswitch.control import client, paths
from appswitch.control.paths import RunDir
from appswitch.model.identity import Refusal
from appswitch.model.options import exposure
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.switch import unreachable
from appswitch.switch.unreachable import UnreachableSwitch
from appswitch.util.text.diagnostics import print_stderr, warn

#: Seconds for a switch to close the ports of the programs that have just been stopped.
_RELEASE_TIMEOUT = 1.0
_RETRY_INTERVAL = 0.05
_REPLY_TIMEOUT = 5.0


def free_run_dir(copies: UserCopies) -> None:
    """Stop a switch that holds the lock of the run directory, or its cluster's ports. Raises SwitchError."""
    run_dir = client.run_dir_for(copies.run_dir_option, os.environ, os.geteuid())
    if os.path.exists(run_dir.control):
        return
    for switch in _find([run_dir]):
        if switch.has_lock or os.path.exists(paths.membership_file(run_dir, os.environ, os.geteuid())):
            _stop(switch, "no other can start beside it")


def free_ports(copies: UserCopies, plan: Plan, run_dir: RunDir, runs: Sequence[Run]) -> None:
    """Stop the switches that hold ports of the plan, and bring their copies to the switch in `run_dir`."""
    run_dirs = [*copies.run_dirs, *(run.run_dir for run in runs)]
    ports = set(_host_ports(plan, runs))
    deadline = time.monotonic() + _RELEASE_TIMEOUT
    while (holders := [each for each in _find(run_dirs) if each.ports & ports]) and time.monotonic() < deadline:
        time.sleep(_RETRY_INTERVAL)
    for switch in holders:
        _stop(switch, f"it holds port {min(switch.ports & ports)}")
        for run in runs:
            if run.run_dir.is_same(switch.run_dir) and run.state.has_runner() and run.is_cut_off():
                _move_to_switch(run, run_dir)


def _move_to_switch(run: Run, run_dir: RunDir) -> None:
    """Restart a copy of a stopped switch under the one in `run_dir`, or tell the user what to do."""
    if run.is_folder_gone():
        advice = "its folder is gone, so run `appswitch app prune`"
    elif run.run_dir.is_same(run_dir) and _reconnect(run.state):
        print_stderr(f"restarting {run.name} too, because it ran under that switch")
        return
    else:
        advice = f"run `appswitch app up` in {run.file.parent}"
    warn(f"{run.name} ran under that switch, and has no network: {advice}")


def _find(run_dirs: Collection[RunDir]) -> list[UnreachableSwitch]:
    return [switch for switch in unreachable.find() if any(map(switch.run_dir.is_same, run_dirs))]


def _stop(switch: UnreachableSwitch, reason: str) -> None:
    print_stderr(
        f"stopping the old switch (pid {switch.pid}), because it has lost its run directory and {reason}; restart any "
        "programs that `appswitch run` has started under it"
    )
    unreachable.stop(switch)


def _host_ports(plan: Plan, runs: Sequence[Run]) -> Iterator[int]:
    """Yield the host's ports that the plan may need. Those of a Procfile are guessed from the URLs in use."""
    for part in plan.parts.values():
        yield from part.opens
        for text in part.options.values(ProgramSpec.expose):
            with suppress(Refusal):  # it is for a gateway
                yield exposure.parse(text).host_port
        if part.opens_any:
            urls = (url for run in runs for row in run.status.parts for url in row.urls)
            yield from (urlsplit(url).port or 80 for url in urls)


def _reconnect(copy: StateDir) -> bool:
    """Ask a runner to restart its parts under the present switch. Return False if it is gone or incompatible."""
    if (sock := copy.connect()) is None:
        return False
    with closing(Session(copy, sock, lambda *_: None)) as session:
        session.send("watch")
        try:
            if not session.wait(lambda: True, _REPLY_TIMEOUT):
                return False
        except IncompatibleRunner:
            return False
        session.send("reconnect")
        session.wait(lambda: True, _REPLY_TIMEOUT)
    return not session.is_closed
