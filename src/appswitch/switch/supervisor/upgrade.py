"""`appswitch up --upgrade`: another version replaces the running switch without interrupting programs.

First the keeper, the process that holds a copy of all state, execs the new version. If that fails, nothing else
changes. Then this supervisor stops its children and exits, and the keeper starts a new one, as it would after a crash.

No router answers the other hosts' probes in between, which takes longer with each program. So the upgrade is announced
to them first, and they wait longer before they declare this host failed.
"""

import logging
from contextlib import closing, suppress
from functools import partial

import lmdb

from appswitch import __version__
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import UpgradeSwitch
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.table.cluster.records import UPGRADING
from appswitch.table.store import Table
from appswitch.util import formats, release
from appswitch.util.text.names import format_names

log = logging.getLogger("appswitch.supervisor")


def announce_upgrade(run_dir: RunDir, *, in_progress: bool) -> None:
    """Tell the other hosts that an upgrade has begun or ended. A full disk must not prevent the upgrade."""
    with suppress(OSError, lmdb.Error), closing(Table(run_dir.table)) as table:
        table.records.put(UPGRADING, "", in_progress or None)


class Upgrader:
    def __init__(self, context: SupervisorContext, shutdown: Shutdown) -> None:
        self._control, self._keeper, self._shutdown = context.control, context.keeper, shutdown
        self._run_dir, self._registry = context.run_dir, context.registry
        self._in_progress = False

    def handle(self, client: ControlClient, request: UpgradeSwitch) -> None:
        """Start the upgrade to the client's version. Raises SwitchError if it is not allowed or not possible."""
        self._shutdown.check_owner(client, "upgrade it")
        if formats.STATE not in request.formats:
            raise SwitchError(
                f"what runs under version {__version__} cannot be taken over by version {request.version}: "
                "stop the programs, then restart the switch"
            )
        self._check_programs(request)
        if self._in_progress:
            raise SwitchError("the switch is already being upgraded: try again in a moment")
        log.info("user %d upgrades the switch to %s", client.uid, request.path)
        self._control.release(client)  # the upgrade may take longer than the timeout for clients
        self._in_progress = True
        announce_upgrade(self._run_dir, in_progress=True)  # the router sends it while the new keeper starts
        self._keeper.upgrade(request.python, request.path, partial(self._on_keeper_upgraded, client))

    def _check_programs(self, request: UpgradeSwitch) -> None:
        """Raise SwitchError if a program runs whose filters and tracers are too old for the new version."""
        new = request.release or release.NUMBER
        entries = [entry for entry in self._registry.attached() if not release.is_compatible(entry.release, new)]
        if names := sorted({entry.identity.label for entry in entries}):
            raise SwitchError(
                f"version {request.version} cannot take over programs that a release before {__version__} has "
                f"started ({format_names(names)}): restart them, then upgrade again"
            )

    def _on_keeper_upgraded(self, client: ControlClient, error: str | None) -> None:
        self._in_progress = False
        if error is not None or self._shutdown.in_progress:
            announce_upgrade(self._run_dir, in_progress=False)
            reason = f"the new version did not take over ({error or 'the switch is going down'})"
            self._control.reply(client, {"ok": False, "error": f"{reason}; the switch keeps running unchanged"})
            client.sock.close()
            return
        self._control.reply(client, {"ok": True})
        self._shutdown.hand_over(client)
