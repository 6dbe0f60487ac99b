"""Saves the names of this host's local services (`table/containers/local_services.py`), so that they survive a reboot.

The runtime reports a project's services whenever one of its containers starts, and `container forget` removes one.
"""

import json
import logging
import os
from contextlib import closing
from pathlib import Path

from appswitch.cluster.router.membership import sibling_path
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeLocalServices
from appswitch.linux import storage
from appswitch.model.identity import Refusal, check_name
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import container_claims
from appswitch.table.store import Table
from appswitch.util import formats

log = logging.getLogger("appswitch.supervisor")

#: Beyond this number, the names that were reported longest ago are dropped. A CI host may make a project for each job.
MAX_SERVICES = 10_000


class LocalServices:
    """The names, and the file beside `membership_path` that has them."""

    def __init__(self, context: SupervisorContext, membership_path: str) -> None:
        self._context = context
        self._path = sibling_path(membership_path, "compose")
        #: The most recently reported name comes last.
        self._names = load(self._path) if os.geteuid() == 0 else []  # only root's switch serves containers
        self._is_saved = True

    def restore(self) -> None:
        """Write the saved names to the table. If that fails, the next start of a container tries again."""
        try:
            if self._names:
                self._write_table(self._names)
        except SwitchError as error:
            log.error("%s", error)

    def handle(self, client: ControlClient, request: ChangeLocalServices) -> None:
        """Apply a change, and reply with the names that it has removed. Raises SwitchError."""
        container_claims.check_root(client)
        try:
            added, removed = list(map(check_name, request.add)), set(map(check_name, request.remove))
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        names = changed(self._names, added, removed)
        self._write_table(names)
        before, self._names = set(self._names), names
        problem = self._save() if set(names) != before or not self._is_saved else ""
        self._context.control.reply(
            client, {"ok": True, "result": {"removed": sorted(removed & before), "problem": problem}}
        )

    def _write_table(self, names: list[str]) -> None:
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                table.local_services.replace(names)
        except OSError as error:
            problem = f"cannot record this host's Compose services ({error.strerror})"
            raise SwitchError(f"{problem}: free space in the run directory") from None

    def _save(self) -> str:
        """Write the file, and return the problem if that fails. Containers must start on a full disk too."""
        document = {"version": formats.COMPOSE_FILE, "services": self._names}
        try:
            storage.write_atomically(self._path, json.dumps(document).encode())
        except OSError as error:
            self._is_saved = False
            problem = f"cannot save {self._path} ({error.strerror}), so a restart of the switch will undo this change"
            log.error("%s of this host's Compose services", problem)
            return problem
        self._is_saved = True
        return ""


def changed(names: list[str], added: list[str], removed: set[str]) -> list[str]:
    """Return the names with the `added` ones last, and without the `removed` ones."""
    moved = {*added, *removed}
    return [*(name for name in names if name not in moved), *dict.fromkeys(added)][-MAX_SERVICES:]


def load(path: str) -> list[str]:
    """Return the saved names. A damaged file is logged, and the runtime then reports the existing services anew."""
    try:
        document = json.loads(Path(path).read_bytes())
        if document["version"] != formats.COMPOSE_FILE:
            raise ValueError("a newer version wrote it")
        return [check_name(name) for name in document["services"]]
    except FileNotFoundError, NotADirectoryError:
        return []
    except (OSError, ValueError, LookupError, TypeError, AttributeError, Refusal) as error:
        log.error("cannot read %s (%s), so Compose services that were removed may lead to other hosts", path, error)
        return []
