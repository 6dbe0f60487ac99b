"""Tells other hosts which parts run here, and remembers on disk what they have run.

It remembers the host of each singleton (`model/apps/singletons.py`), and the names that applications have had on other
hosts. `app up` needs both most when those hosts are away, and their rows have left the table.
"""

import json
import logging
import os
import select
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache, partial

from appswitch.cluster.router import membership
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AssignSingletons, CheckPartClaims, GetPartHosts
from appswitch.linux import storage
from appswitch.model.apps import app_tags, singletons
from appswitch.model.apps.app_tags import COMMAND_PART
from appswitch.model.apps.singletons import ASSIGNMENTS_RECORD, PART_RECORD, Assignment, RunningPart
from appswitch.model.identity import Refusal
from appswitch.model.policy.party import Party
from appswitch.switch import program_request
from appswitch.switch.policy import owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table import changes
from appswitch.table.policy import USERS
from appswitch.table.store import Table
from appswitch.util import formats

log = logging.getLogger("appswitch.supervisor")

#: Beyond this number, the names that were seen first are forgotten.
MAX_SEEN_NAMES = 4096
#: Seconds for which the changes of other hosts are collected.
_UPDATE_DELAY = 0.1


class PartHosts:
    """Keeps this host's records and its file in step with its programs, and with the records of other hosts."""

    #: The path of the saved membership. The file lies beside it.
    membership_path: str

    def __init__(self, context: SupervisorContext) -> None:
        self._context = context
        self._cluster: str | None = None  # the label of the cluster to which the next two belong
        self._assignments: dict[str, Assignment] = {}
        self._seen: dict[tuple[str, int], None] = {}  # names with their users, oldest first
        self._releasing: set[str] = set()  # the singletons to release as soon as their programs are gone
        self._saved: object = None
        self._own_name = ""
        self._is_update_due = False

    def open(self) -> None:
        """Start watching the table. Every host has a record of its users, so those show that a cluster has formed."""
        for kind in (PART_RECORD, ASSIGNMENTS_RECORD, USERS):
            watcher = changes.Watcher(self._context.run_dir.table, kind)
            self._context.loop.watch(watcher.fd, select.EPOLLIN, partial(self._on_table_change, watcher))
        self._update()

    def on_programs_changed(self, entries: list[ProgramEntry]) -> None:
        if any(entry.identity.part for entry in entries):
            self._update()

    def describe(self, client: ControlClient, request: GetPartHosts) -> None:
        """Reply with what is remembered of the requested names."""
        self._update()
        names = set(request.names)
        seen = {(name, client.uid) for name in names} & self._seen.keys()
        if request.forget:
            self._seen = {key: None for key in self._seen if key not in seen}
            self._update()
        elsewhere = {
            label: assignment.host
            for label, assignment in self._assignments.items()
            if app_tags.split(label)[0] in names and assignment.host not in ("", self._own_name)
        }
        self._context.control.reply(client, {"ok": True, "result": {"seen": bool(seen), "singletons": elsewhere}})

    def check_claims(self, client: ControlClient, request: CheckPartClaims) -> None:
        """Refuse the request if the policy's owners would refuse the part's start."""
        uid = request.user if client.uid == 0 and request.user is not None else client.uid
        spec = {"name": request.name, "ip": request.ip, "hostname": request.hostname, "tags": [*request.tags]}
        with self._table() as table:
            owners.check_request(table, program_request.check_request(spec), uid)
            if request.has_url:
                owners.check_url(table, request.name, uid)
        self._context.control.reply(client, {"ok": True, "result": None})

    def assign(self, client: ControlClient, request: AssignSingletons) -> None:
        """Give the caller's singletons to this host, or release those that it has. A refusal changes none of them."""
        self._update()
        known = {label: self._assignments[label] for label in request.labels if label in self._assignments}
        for label, previous in known.items():
            if client.uid not in (0, previous.uid):
                raise SwitchError(f"{label} belongs to user {previous.uid}: run this command as that user, or as root")
        if request.release:
            self._releasing |= {label for label, previous in known.items() if previous.host == self._own_name}
        elif known:
            with self._table() as table:  # root may be exporting units for any user
                owners.check_names(table, [app_tags.split(label)[0] for label in known], client.uid or None)
            for label, previous in known.items():
                self._assignments[label] = singletons.successor(previous, self._own_name, previous.uid)
        self._update()
        self._context.control.reply(client, {"ok": True})

    @contextmanager
    def _table(self) -> Iterator[Table]:
        """Yield the table for a request. Raises SwitchError in place of a Refusal or an OSError."""
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                yield table
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        except OSError as error:
            raise SwitchError(f"the switch cannot check the policy's owners ({error}): try again") from None

    def _on_table_change(self, watcher: changes.Watcher, _events: int) -> None:
        watcher.clear()
        if not self._is_update_due:
            self._is_update_due = True
            self._context.loop.call_later(_UPDATE_DELAY, self._update)

    def _update(self) -> None:
        """Bring the records and the file up to date. After an error, the next change or request tries again."""
        self._is_update_due = False
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                if (cluster := self._follow_cluster(table)) is None:
                    return
                parts = self._local_parts()
                self._note_names(table)
                self._settle(table, cluster, parts)
                self._publish(table, cluster, parts)
            self._save(cluster)
        except (OSError, SwitchError) as error:
            log.warning("cannot record on which hosts the parts of applications run: %s", error)

    def _follow_cluster(self, table: Table) -> str | None:
        """Return the label of this host's cluster, if any. If that has changed, load what was saved for it."""
        self._own_name = table.own_name()
        saved = membership.load(self.membership_path) if self._own_name else None
        cluster = saved.label if saved else None
        if cluster != self._cluster:
            self._cluster = cluster
            self._assignments, self._seen = {}, {}
            if cluster is not None:
                self._load(cluster)
        return cluster

    def _local_parts(self) -> dict[str, RunningPart]:
        parts = {}
        for identity in (entry.identity for entry in self._context.registry.attached()):
            label = f"{identity.name}/{identity.part}"
            if identity.part not in (None, COMMAND_PART) and len(label) <= singletons.MAX_LABEL_LENGTH:
                parts[label] = RunningPart(label, "", identity.uid, app_tags.SINGLETON in dict(identity.tags))
        return parts

    def _note_names(self, table: Table) -> None:
        """Remember the names of other hosts' parts."""
        parts = singletons.running_parts(table.records.of_kind(PART_RECORD))
        names = [(app_tags.split(part.label)[0], part.uid) for part in parts if part.host]
        self._seen = dict.fromkeys(list(self._seen | dict.fromkeys(names))[-MAX_SEEN_NAMES:])

    def _settle(self, table: Table, cluster: str, parts: dict[str, RunningPart]) -> None:
        """Adopt the assignments of other hosts, take the free singletons that run here, and release the ended ones."""
        records = table.records.of_kind(ASSIGNMENTS_RECORD)
        views = {record.host: singletons.decode(cluster, record.value) for record in records}
        own = singletons.merge([self._assignments, views.pop("", {})])
        by_host = table.policy.owners().for_any_user()
        may_claim = cache(lambda host, name: by_host.name_refusal(Party(host=host), [name]) is None)
        latest = singletons.adopt(own, views, may_claim)
        for label, part in parts.items():
            if part.is_singleton and (label not in latest or not latest[label].host):
                latest[label] = singletons.successor(latest.get(label), self._own_name, part.uid)
        unmarked = {label for label, part in parts.items() if not part.is_singleton}  # the key was removed
        for label in (self._releasing - parts.keys()) | unmarked:
            self._releasing.discard(label)
            if label in latest and latest[label].host == self._own_name:
                latest[label] = singletons.successor(latest[label], "", latest[label].uid)
        self._assignments = singletons.merge([latest])

    def _publish(self, table: Table, cluster: str, parts: dict[str, RunningPart]) -> None:
        published = {label: value for host, label, value in table.records.of_kind(PART_RECORD) if not host}
        wanted = {label: [part.uid, part.is_singleton] for label, part in parts.items()}
        for label in published.keys() | wanted.keys():
            if published.get(label) != wanted.get(label):
                table.records.put(PART_RECORD, label, wanted.get(label))
        assignments = singletons.encode(cluster, self._assignments) if self._assignments else None
        table.records.put(ASSIGNMENTS_RECORD, "", assignments)

    @property
    def _path(self) -> str:
        return os.path.join(os.path.dirname(self.membership_path), "part-hosts.json")

    def _document(self, cluster: str) -> dict[str, object]:
        return {
            "version": formats.PART_HOSTS_FILE,
            "cluster": cluster,
            "singletons": singletons.encode(cluster, self._assignments),
            "seen": list(self._seen),
        }

    def _load(self, cluster: str) -> None:
        """Read the file. If it is missing or damaged, the other hosts supply the assignments again."""
        with suppress(OSError, ValueError, LookupError, TypeError), open(self._path, "rb") as file:
            document = json.load(file)
            if (document["version"], document["cluster"]) == (formats.PART_HOSTS_FILE, cluster):
                self._assignments = singletons.decode(cluster, document["singletons"])
                self._seen = {(str(name), int(uid)): None for name, uid in document["seen"]}
        self._saved = self._document(cluster)

    def _save(self, cluster: str) -> None:
        if (document := self._document(cluster)) != self._saved:
            storage.write_atomically(self._path, json.dumps(document).encode())
            self._saved = document
