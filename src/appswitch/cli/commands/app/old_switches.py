"""Stops an unreachable switch, such as one from before a logout, if it keeps an application from starting.

Otherwise it is left alone, because it still serves its programs.
"""

import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from urllib.parse import urlsplit

from appswitch.app.copy import discovery
from appswitch.app.copy.discovery import Copy
from appswitch.app.plan import Plan
from appswitch.app.session import IncompatibleRunner, Session
from appswitch.app.store.state import CopyRecord, StateDir
from appswitch.cli.commands.app import switches
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.parsing.options import Values
from appswitch.control import client, paths
from appswitch.control.paths import RunDir
from appswitch.model.identity import Refusal
from appswitch.model.options import exposure
from appswitch.switch import unreachable
from appswitch.switch.unreachable import UnreachableSwitch

#: Seconds for a switch to close the ports of the programs that have just been stopped.
_RELEASE_TIMEOUT = 1.0
_RETRY_INTERVAL = 0.05
_REPLY_TIMEOUT = 5.0


def free_run_dir(values: Values) -> None:
    """Stop a switch that holds the lock of the run directory, or its cluster's ports. Raises SwitchError."""
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, os.geteuid())
    for switch in _find([run_dir]):
        is_member = os.path.exists(paths.membership_file(run_dir, os.environ, os.geteuid()))
        if switch.holds_lock or (is_member and not os.path.exists(run_dir.control)):
            _stop(switch, "no other can start beside it")


def free_ports(values: Values, plan: Plan, run_dir: RunDir, copies: Sequence[Copy]) -> None:
    """Stop the switches that hold ports of the plan, and bring their copies to the switch in `run_dir`."""
    run_dirs = [*switches.run_dirs(values), *(copy.run_dir for copy, _ in copies)]
    ports = set(_host_ports(plan, copies))
    deadline = time.monotonic() + _RELEASE_TIMEOUT
    while (holders := [each for each in _find(run_dirs) if each.ports & ports]) and time.monotonic() < deadline:
        time.sleep(_RETRY_INTERVAL)
    for switch in holders:
        _stop(switch, f"it holds port {min(switch.ports & ports)}")
        for copy, record in copies:
            if copy.run_dir.is_same(switch.run_dir) and copy.has_runner() and discovery.is_cut_off(copy, record):
                _move_to_switch(copy, record, run_dir)


def _move_to_switch(copy: StateDir, record: CopyRecord, run_dir: RunDir) -> None:
    """Restart a copy of a stopped switch under the one in `run_dir`, or tell the user what to do."""
    if discovery.is_folder_gone(record, discovery.origin_of(copy, record)):
        advice = "its folder is gone, so run `appswitch app prune`"
    elif copy.run_dir.is_same(run_dir) and _reconnect(copy):
        print_stderr(f"restarting {record.name} too, because it ran under that switch")
        return
    else:
        advice = f"run `appswitch app up` in {os.path.dirname(record.file)}"
    warn(f"{record.name} ran under that switch, and has no network: {advice}")


def _find(run_dirs: Collection[RunDir]) -> list[UnreachableSwitch]:
    return [switch for switch in unreachable.find() if any(map(switch.run_dir.is_same, run_dirs))]


def _stop(switch: UnreachableSwitch, reason: str) -> None:
    print_stderr(
        f"stopping the old switch (pid {switch.pid}), because it has lost its run directory and {reason}; restart any "
        "programs that `appswitch run` has started under it"
    )
    unreachable.stop(switch)


def _host_ports(plan: Plan, copies: Sequence[Copy]) -> Iterator[int]:
    """Yield the host's ports that the plan may need. Those of a Procfile are guessed from the URLs in use."""
    for part in plan.parts.values():
        yield from part.opens
        for option in part.options:
            if option.startswith("--expose="):
                with suppress(Refusal):  # it is for a gateway
                    yield exposure.parse(option.partition("=")[2]).host_port
        if part.opens_any:
            urls = (url for _, record in copies for row in record.parts for url in row.urls)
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
