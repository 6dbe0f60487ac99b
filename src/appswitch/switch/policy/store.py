"""Changes to this host's policy. One process at a time makes them: in the file, then in the table, then for others."""

from __future__ import annotations

import datetime
import fcntl
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from appswitch.model import event
from appswitch.model.policy_document.reader import Document, Invalid, read
from appswitch.model.policy_document.review import failed_tests
from appswitch.model.policy_versions import PACKED_MOST, Version, id_of, number_of
from appswitch.switch.paths import SwitchError
from appswitch.switch.policy import cut, exchange, history, users
from appswitch.switch.policy.history import History
from appswitch.switch.queries.view import View
from appswitch.table import changes, events
from appswitch.table.policy import CUT
from appswitch.table.store import Table

log = logging.getLogger("appswitch.policy")


@dataclass(frozen=True, slots=True)
class Store:
    """`path`: of the history. `cluster`: the label of this host's, or "". `founder`: this host has begun it."""

    view: View
    table: Table
    path: str
    cluster: str = ""
    founder: bool = False

    @property
    def _copy(self) -> str:
        """What the running switch goes by: the file at `path` may be removed, or on a full disk."""
        return f"{self.view.run_dir.state}/policy.json"

    def versions(self) -> History:
        """SwitchError."""
        return history.load(self._copy if os.path.exists(self._copy) else self.path)

    def restore(self) -> None:
        """Put the file's policy in force, in a new table. SwitchError."""
        kept = history.load(self.path)
        if kept.current is not None:
            history.save(self._copy, kept)
            self._enforce(kept.version(kept.current), _document(kept, kept.current))
            exchange.publish(self.table, kept, {})

    def catch_up(self) -> None:
        """Take what other hosts have, and offer what they may lack. SwitchError, OSError."""
        with self._locked():
            self._catch_up()

    def apply(self, text: str, *, after: str | None, cutting: bool, user: str, note: str) -> tuple[str, int]:
        """The new version's id, and how many connections were cut. `after`: the version that the user has seen."""
        try:
            document = read(text)
            if failed := next(failed_tests(document), None):
                raise Invalid(*failed)
        except Invalid as invalid:
            raise SwitchError(f"the policy is refused: {invalid}") from None
        with self._locked():
            kept = self._catch_up()
            if kept.current != after:
                raise SwitchError("another policy was applied meanwhile: see `appswitch policy history`, and try again")
            heads = exchange.others(self.table, self.cluster)
            known = [*kept.packed, *(id_ for head in heads.values() for id_ in head.has)]
            number = 1 + max(map(number_of, known), default=0)
            now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
            version = Version(number, text, cutting, now, user, self.table.policy.access().host, note)
            packed = version.pack()
            if len(packed) > PACKED_MOST:
                raise SwitchError(f"the policy takes more than {PACKED_MOST >> 10} KiB when compressed: shorten it")
            new = History(self.cluster, kept.packed).merged({id_of(packed): packed})
            history.save(self.path, new)
            try:
                history.save(self._copy, new)
                self._enforce(version, document)
            except OSError:
                for path in (self.path, self._copy):
                    history.save(path, kept)
                raise
            ended = self._cut() if cutting else 0
            exchange.publish(self.table, new, heads)
            return id_of(packed), ended

    def _catch_up(self) -> History:
        heads = exchange.others(self.table, self.cluster)
        kept = self.versions()
        new = kept._replace(cluster=self.cluster) if self.founder else kept
        # What a host brings from elsewhere holds for itself, and only until its cluster has a policy.
        ours = new if new.cluster == self.cluster else History(self.cluster, {})
        if fetched := exchange.fetch(self.table, heads, ours.packed):
            new = ours.merged(fetched)
        if new.current is None:
            return new
        is_news = new.current != exchange.head_of(self.table).current
        document = _document(new, new.current) if is_news else None
        if new != kept:
            try:
                history.save(self.path, new)
            except OSError as error:
                log.error("the policy will be forgotten when the switch ends, for %s: %s", self.path, error.strerror)
            history.save(self._copy, new)
        if document is not None:
            version = new.version(new.current)
            self._enforce(version, document)
            if version.cut:
                self._cut()
        exchange.publish(self.table, new, heads)
        return new

    def _enforce(self, version: Version, document: Document) -> None:
        self.table.policy.put(version.title, document.compiled, document.default, document.default_line)
        detail = f"in force, applied by {version.user} on {version.host}"
        events.add(self.table.directory, [event.Event(event.POLICY, event.CHANGED, version.title, detail)])
        log.info("%s is in force, applied by %.80r on %.80r", version.title, version.user, version.host)

    def _cut(self) -> int:
        changes.wake(self.view.run_dir.table, CUT)
        ended = cut.cut(self.view, self.table)
        log.info("connections that the policy forbids, and that were cut: %d", ended)
        return ended

    @contextmanager
    def _locked(self) -> Iterator[None]:
        users.look_up(self.table, {entry.identity.uid for entry in self.view.entries})
        with open(f"{self.view.run_dir.state}/policy.lock", "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def _document(kept: History, id_: str) -> Document:
    try:
        return read(kept.version(id_).text)
    except Invalid as invalid:
        raise SwitchError(f"this version of AppSwitch cannot read policy {id_} ({invalid}): upgrade it") from None
