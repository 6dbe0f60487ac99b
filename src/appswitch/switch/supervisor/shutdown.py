"""Stops the switch: on `down`, on a signal, after the loss of its run directory, or as the last step of an upgrade."""

import logging
import os
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

import lmdb

from appswitch.control.errors import SwitchError
from appswitch.control.requests import StopSwitch
from appswitch.linux.events.timers import Timer
from appswitch.switch.fd_store import STOPPING_KEY, UPGRADING_KEY
from appswitch.switch.supervisor.children.children import KILL_TIMEOUT
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table.cluster.records import STANDBY
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a child that has not exited is killed.
EXIT_TIMEOUT = 3.0


class Shutdown:
    """The state of the shutdown. The keeper is the process that holds copies of the supervisor's descriptors."""

    def __init__(self, context: SupervisorContext, check_standby: Callable[[], None]) -> None:
        """`check_standby` raises SwitchError if running programs could not be kept for the next switch."""
        self._check_standby = check_standby
        self._run_dir, self._registry, self._control = context.run_dir, context.registry, context.control
        self._keeper, self._children = context.keeper, context.children
        self.in_progress = False
        #: True if another version is taking over.
        self.is_upgrade = False
        self._keeper_synced = True  # False until the keeper has read that an upgrade is in progress
        self._kill_timer = Timer(context.loop, self._kill_remaining)
        #: These clients learn from the end of their connection that the switch has stopped.
        self._waiting: list[ControlClient] = []
        self._run_dir_lost = False

    @property
    def may_exit(self) -> bool:
        """Whether the supervisor is done. An upgrade needs a live keeper, or the descriptors would be lost.

        A keeper that is still starting is awaited, because it would hold the switch's ports after `down` returns.
        """
        has_successor = self._keeper_synced and self._keeper.pid != 0
        keeper_is_done = has_successor if self.is_upgrade else not self._keeper.is_starting
        return self.in_progress and not self._children.alive() and keeper_is_done

    @property
    def is_run_dir_lost(self) -> bool:
        return self._run_dir_lost

    def on_run_dir_lost(self) -> None:
        if not self._run_dir_lost and not self.in_progress:
            log.error("%s was removed: the switch will stop when its last program exits", self._run_dir.control)
            self._run_dir_lost = True
            self.stop_if_run_dir_lost()

    def stop_if_run_dir_lost(self) -> bool:
        """Return whether the run directory is lost. If so, stop the switch once no program is left."""
        if self._run_dir_lost and not self._registry.entries:
            self.begin("its run directory is gone")
        return self._run_dir_lost

    def _kill_remaining(self) -> None:
        for child in self._children.alive():
            if child.killed:
                self._children.replace(child)  # stop waiting for it; it is not restarted
                continue
            log.error("%s did not exit, and was killed", child.role)
            child.kill()
            self._kill_timer.start(KILL_TIMEOUT)

    def abandon(self) -> None:
        """Release the clients' sockets without closing them, in a forked process."""
        for client in self._waiting:
            client.sock.detach()

    def hand_over(self, client: ControlClient) -> None:
        """Stop all children and exit, so that the upgraded keeper starts its own. `client` is notified by EOF."""
        self._waiting.append(client)
        self.in_progress = self.is_upgrade = True
        self._keeper.put(UPGRADING_KEY, {})  # so that the keeper does not take our exit for a crash
        self._keeper_synced = False
        self._keeper.sync(partial(setattr, self, "_keeper_synced", True))
        self._children.signal_all()
        self._kill_timer.start(EXIT_TIMEOUT)  # a worker that is killed loses the connections that it holds

    def down(self, client: ControlClient, request: StopSwitch) -> None:
        """Handle `down`. Raises SwitchError if the client may not stop the switch, or programs are running."""
        self.check_owner(client, "stop it")
        if client.has_hung_up():  # its user was told that it had failed
            log.warning("`appswitch down` of user %d has given up, so the switch stays up", client.uid)
            self._control.drop(client)
            return
        live = self._registry.attached()
        if live and not request.force:
            names = list(dict.fromkeys(entry.identity.label for entry in live))
            which = ", ".join(names[:5]) + (", …" if len(names) > 5 else "")
            count, them = ("1 program runs", "it") if len(live) == 1 else (f"{len(live)} programs run", "them")
            raise SwitchError(
                f"{count} under this switch ({which}): stop {them} first with `appswitch stop` or "
                f"`appswitch app down`, or use --force, which leaves {them} running but without network"
            )
        if live and request.require_standby:
            self._check_standby()
        self._control.reply(client, {"ok": True, "programs": len(live)})
        # The connection stays open until the supervisor exits, which is how the client knows.
        self._control.release(client)
        self._waiting.append(client)
        self.begin(f"`appswitch down` of user {client.uid}")

    def check_owner(self, client: ControlClient, action: str) -> None:
        """Raises SwitchError unless the client is the switch's owner or root."""
        if not client.is_owner_or_root:
            raise SwitchError(
                f"the switch in {self._run_dir} is user {os.geteuid()}'s: only that user and root can {action}"
            )

    def begin(self, reason: str) -> None:
        if self.in_progress:
            return
        log.info("going down: %s", reason)
        self.in_progress = True
        self._keeper.put(STOPPING_KEY, {})  # if we crash now, the next supervisor finishes the shutdown
        self._control.close("the switch is going down: start it again with `appswitch up`")
        if self._registry.attached() and not self._run_dir_lost:
            with suppress(OSError, lmdb.Error), closing(Table(self._run_dir.table)) as table:
                table.records.put(STANDBY, "", True)  # tell other hosts that the next switch will adopt the programs
        self._children.dismiss_all()
        self._kill_timer.start(EXIT_TIMEOUT)
