"""How the switch ends: `down`, a signal, the loss of its run directory, or the last step of `upgrade`."""

from __future__ import annotations

import logging
import os
from contextlib import closing, suppress
from functools import partial

import lmdb

from appswitch.control.errors import SwitchError
from appswitch.control.requests import StopSwitch
from appswitch.linux.timers import Timer
from appswitch.switch.supervisor import orphans, run_dir_watch
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client
from appswitch.table.records import STANDBY
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a child that does not go by itself is killed.
FAREWELL = 3.0


class Shutdown:
    """What is decided of it, and who waits for it."""

    def __init__(self, context: Context) -> None:
        self._run_dir, self._registry, self._control = context.run_dir, context.registry, context.control
        self._keeper, self._children = context.keeper, context.children
        self._uid = os.geteuid()
        #: It has begun.
        self.begun = False
        #: Another version takes over.
        self.making_way = False
        self._keeper_synced = True
        self._kill_timer = Timer(context.loop, self._kill_remaining)
        #: Their connections end with the switch.
        self._farewell: list[Client] = []
        self._lost = False

    @property
    def may_exit(self) -> bool:
        """Whether the supervisor is done. In an upgrade a keeper must be alive, or this process has the only copies.

        A keeper that is still starting is awaited, because it would hold the switch's ports after `down` returns.
        """
        has_successor = self._keeper_synced and self._keeper.pid != 0
        keeper_is_done = has_successor if self.making_way else not self._keeper.is_starting
        return self.begun and not self._children.alive() and keeper_is_done

    def on_removal(self, fd: int, _: int) -> None:
        """Something of the run directory may have been removed."""
        if not self._lost and not self.begun and run_dir_watch.lost(fd, self._run_dir):
            log.error("%s was removed: the switch will stop when its last program exits", self._run_dir.control)
            self._lost = True
            self.end_if_lost()

    def end_if_lost(self) -> bool:
        """Whether the run directory is lost; the switch ends then with its last program."""
        if self._lost and not self._registry.entries:
            self.begin("its run directory is gone")
        return self._lost

    def _kill_remaining(self) -> None:
        for child in self._children.alive():
            if child.killed:
                self._children.replace(child)  # by nobody: it ends when the kernel lets it
                continue
            log.error("%s did not exit, and was killed", child.role)
            child.kill()
            self._kill_timer.start(orphans.KILLED)

    def abandon(self) -> None:
        """In a forked process: close no descriptor, for the numbers will be other files'."""
        for client in self._farewell:
            client.sock.detach()

    def hand_over(self, client: Client) -> None:
        """Stop all children and exit, so that the upgraded keeper starts its own. `client` is notified by EOF."""
        self._farewell.append(client)
        self.begun = self.making_way = True
        self._keeper.put("way", {})
        self._keeper_synced = False
        self._keeper.sync(partial(setattr, self, "_keeper_synced", True))
        self._children.orphan_all()
        self._kill_timer.start(FAREWELL)  # a worker that is killed loses the connections that it holds

    def down(self, client: Client, request: StopSwitch) -> None:
        """A client wants it. SwitchError."""
        self.check_owner(client, "stop it")
        live = self._registry.attached()
        if live and not request.force:
            names = list(dict.fromkeys(entry.identity.label for entry in live))
            which = ", ".join(names[:5]) + (", …" if len(names) > 5 else "")
            count, them = ("1 program runs", "it") if len(live) == 1 else (f"{len(live)} programs run", "them")
            raise SwitchError(
                f"{count} under this switch ({which}): stop {them} first, or use --force, which leaves {them} "
                "running but without network"
            )
        self._control.reply(client, {"ok": True, "programs": len(live)})
        # The connection stays open until everything is gone: its end tells the client.
        self._control.release(client)
        self._farewell.append(client)
        self.begin(f"`appswitch down` of user {client.uid}")

    def check_owner(self, client: Client, what: str) -> None:
        """Raises SwitchError unless the client is the switch's owner or root."""
        if client.uid not in (0, self._uid):
            raise SwitchError(
                f"the switch in {self._run_dir} is user {self._uid}'s: only that user and root can {what}"
            )

    def begin(self, why: str) -> None:
        """End, with all children."""
        if self.begun:
            return
        log.info("going down: %s", why)
        self.begun = True
        self._keeper.put("end", {})
        self._control.close("the switch is going down: start it again with `appswitch up`")
        if self._registry.attached() and not self._lost:
            with suppress(OSError, lmdb.Error), closing(Table(self._run_dir.table)) as table:
                table.records.put(STANDBY, "", True)
        self._children.dismiss_all()
        self._kill_timer.start(FAREWELL)
