"""Changes to this host's policy. One process at a time makes them, and announces them to other hosts last."""

from __future__ import annotations

import datetime
import fcntl
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from appswitch.control.errors import SwitchError
from appswitch.model import event
from appswitch.model.policy.document.reader import Document, Invalid, read, read_stored
from appswitch.model.policy.document.review import failed_tests
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.versions import PACKED_MOST, Version, id_of, is_behind, number_of
from appswitch.switch.policy import cut, exchange, health, history, owners, signatures, users
from appswitch.switch.policy.exchange import CutReport, Failure, Head
from appswitch.switch.policy.history import History
from appswitch.switch.queries.view import View
from appswitch.table import changes, compiled, events
from appswitch.table.store import Table

log = logging.getLogger("appswitch.policy")

#: Seconds that supervisor and router get to withdraw the claims that new owners refuse.
_WITHDRAWAL_TIMEOUT = 2.0


@dataclass(frozen=True, slots=True)
class Store:
    """`path`: of the history. `cluster`: the label of this host's, or "". `founder`: this host has begun it.

    `memory`: the file that keeps the cluster.
    """

    view: View
    table: Table
    path: str
    cluster: str = ""
    founder: bool = False
    memory: str = ""

    @property
    def _copy(self) -> str:
        """What the running switch goes by: the file at `path` may be removed, or on a full disk."""
        return f"{self.view.run_dir.state}/policy.json"

    def _admin_secret(self) -> bytes:
        """Empty unless this host is an admin of a secure cluster. Raises SwitchError."""
        return signatures.admin_secret(self.memory) if self.table.trust.authority() else b""

    def _signed(self, kept: History) -> History:
        """An admin vouches for its history, which has only what was applied there or had a proof."""
        if kept.cluster != self.cluster or not (secret := self._admin_secret()):
            return kept
        return kept._replace(proofs={id_: signatures.prove(secret, id_, packed) for id_, packed in kept.packed.items()})

    def versions(self) -> History:
        """SwitchError."""
        return history.load(self._copy if os.path.exists(self._copy) else self.path)

    def restore(self) -> None:
        """Put the file's policy in force, in a new table. SwitchError."""
        kept = history.load(self.path)
        if kept.current is not None:
            history.save(self._copy, kept)
            self._enforce(kept.version(kept.current), _document(kept, kept.current))
            self._publish(kept, {})

    def catch_up(self, *, adopted: bool = False) -> bool:
        """Take what other hosts have, and offer what they may lack. Returns whether the result is on disk.

        `adopted`: programs were adopted, which the last `--cut` has not seen.
        Raises SwitchError if the newest version cannot be read, and OSError if the run directory is full.
        """
        with self._locked():
            kept = self._catch_up()
            if adopted and kept.current and (exchange.head_of(self.table).cut or kept.version(kept.current).cut):
                report = self._cut(kept.current).shortened()
                exchange.put_head(self.table, exchange.head_of(self.table)._replace(cut=report))
            return exchange.head_of(self.table).failure is None

    def apply(
        self, text: str, *, after: str | None, cutting: bool, user: str, note: str, allow_unknown_keys: bool = False
    ) -> CutReport:
        """Put a new version in force. `after` is the version that the user has seen. Raises SwitchError or OSError."""
        if self.table.trust.authority() and not self._admin_secret():
            raise SwitchError(
                "only an admin host may change the policy of a secure cluster: `appswitch trust` shows which they are"
            )
        document = self._checked(text, allow_unknown_keys)
        with self._locked():
            kept = self._catch_up()
            if kept.current != after:
                raise SwitchError("another policy was applied meanwhile: see `appswitch policy history`, and try again")
            heads = exchange.others(self.table, self.cluster)
            known = [*kept.packed, *(id_ for head in heads.values() for id_ in head.has)]
            number = 1 + max(map(number_of, known), default=0)
            now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
            version = Version(number, text, cutting, now, user, self.table.policy.access().host, note, kept.lineage())
            packed = version.pack()
            if len(packed) > PACKED_MOST:
                raise SwitchError(f"the policy takes more than {PACKED_MOST >> 10} KiB when compressed: shorten it")
            id_ = id_of(packed)
            new = self._signed(History(self.cluster, kept.packed).merged({id_: packed}))
            changes.wake(self.table.directory, exchange.HEAD)  # if this process dies halfway, a catch-up repairs it
            history.save(self.path, new)
            try:
                history.save(self._copy, new)
                self._enforce(version, document)
            except OSError:
                for path in (self.path, self._copy):
                    history.save(path, kept)
                raise
            report = self._cut(id_) if cutting else None
            try:
                self._publish(new, heads, cut=report)
            except OSError as error:
                raise SwitchError(
                    f"{version.title} is in force on this host only, because {self.view.run_dir} cannot be written "
                    f"({error.strerror}): free space there, and the switch sends it to the other hosts"
                ) from None
            return report or CutReport(id_, 0, [])

    def _checked(self, text: str, allow_unknown_keys: bool) -> Document:
        kept = self.versions()
        is_rollback = any(kept.version(id_).text == text for id_ in kept.packed)
        try:
            document = read_stored(text) if is_rollback else read(text, allow_unknown_keys=allow_unknown_keys)
            if failed := next(failed_tests(document), None):
                raise Invalid(*failed)
        except Invalid as invalid:
            raise SwitchError(f"the policy is refused: {invalid}") from None
        if document.owners and (hosts := owners.too_old(self.table)):
            raise SwitchError(
                f"the policy has owners, which these members are too old to enforce, or have not yet said that they "
                f"can: {owners.listed(hosts)}. Run `appswitch up --upgrade` or `appswitch leave` there, then try again"
            )
        return document

    def _catch_up(self) -> History:
        heads = exchange.others(self.table, self.cluster)
        new = self._merged(heads)
        if new.current is None:
            return new
        try:
            self._adopt(new, new.current, heads)
        except (SwitchError, OSError) as error:
            text = _cannot_save(new.current, self.view.run_dir.path, error) if isinstance(error, OSError) else None
            failure = Failure(new.current, text or f"cannot read policy {new.current}: upgrade AppSwitch on it")
            with suppress(OSError):
                exchange.put_head(self.table, exchange.head_of(self.table)._replace(failure=failure))
            raise
        return new

    def _merged(self, heads: dict[str, Head]) -> History:
        """This host's history with the versions that the others offer."""
        new = self.versions()
        if self.founder:
            new = new._replace(cluster=self.cluster)
        # What a host brings from elsewhere holds for itself, and only until its cluster has a policy.
        ours = new if new.cluster == self.cluster else History(self.cluster, {})
        if self.table.trust.authority() is None:
            return ours.merged(fetched) if (fetched := exchange.fetch(self.table, heads, ours)) else new
        # So does what it has from before the cluster was secure, unless an admin has it too.
        proofs = {**(next(iter(heads.values())).proofs or {} if heads else {}), **self._signed(ours).proofs}
        proven = {id_: packed for id_, packed in ours.packed.items() if signatures.covers(proofs.get(id_), packed)}
        ours = History(self.cluster, proven, proofs)
        ours = ours.merged(exchange.fetch(self.table, heads, ours))
        return ours if ours.packed else new

    def _adopt(self, new: History, current: str, heads: dict[str, Head]) -> None:
        """Enforce, save, then acknowledge: a full disk must not keep the previous version in force."""
        before, report, failure = exchange.head_of(self.table), None, None
        if current != before.current:
            version = new.version(current)
            self._enforce(version, _document(new, current))
            missed = (new.version(id_) for id_ in new.packed if is_behind(before.current, id_))
            report = self._cut(current) if version.cut or any(each.cut for each in missed) else None
        elif self.table.policy.lacks_owners():
            self._enforce(new.version(current), _document(new, current))
        try:
            # After a failed fsync the file may look right without being on disk.
            (history.save if before.failure else history.ensure_saved)(self.path, new)
        except OSError as error:
            failure = Failure(current, _cannot_save(current, self.path, error))
            if failure != before.failure:
                log.error("this host %s", failure.text)
        history.ensure_saved(self._copy, new)
        self._publish(new, heads, failure, report)

    def _publish(
        self, new: History, heads: dict[str, Head], failure: Failure | None = None, cut: CutReport | None = None
    ) -> None:
        reported = exchange.head_of(self.table).overruled
        for id_ in new.conflicts():
            if id_ not in reported and new.current:
                text = health.conflict(id_, new.current)
                log.warning("%s", text)
                events.add(
                    self.table.directory, [event.Event(event.POLICY, event.CHANGED, new.version(id_).title, text)]
                )
        exchange.publish(self.table, new, heads, failure, cut, bool(self._admin_secret()))

    def _enforce(self, version: Version, document: Document) -> None:
        policy, had_owners = self.table.policy, bool(self.table.policy.owners())
        new_owners = Owners(document.owners, version.title, self.view.network)
        if not policy.put(version.title, document.compiled, document.default, document.default_line, new_owners):
            return
        if had_owners or new_owners:
            changes.wait_until_handled(self.table.directory, changes.ACCESS, _WITHDRAWAL_TIMEOUT)
        compiled.wait(self.table.directory, self.table.version())
        detail = f"in force, applied by {version.user} on {version.host}"
        events.add(self.table.directory, [event.Event(event.POLICY, event.CHANGED, version.title, detail)])
        log.info("%s is in force, applied by %.80r on %.80r", version.title, version.user, version.host)

    def _cut(self, id_: str) -> CutReport:
        result = cut.cut(self.view, self.table)
        log.info("connections that the policy denies, and that were cut: %d", result.ended)
        for line in result.unjudged:
            log.warning("--cut: %s", line)
        return CutReport(id_, *result)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        users.look_up(self.table, {entry.identity.uid for entry in self.view.entries})
        with open(f"{self.view.run_dir.state}/policy.lock", "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
        with suppress(OSError):  # the table is full: the next change tries again
            users.look_up_names(self.table, set(self.table.policy.owners().user_names()))


def _cannot_save(id_: str, path: str, error: OSError) -> str:
    return (
        f"cannot save policy {id_} in {path} ({error.strerror}), and may lose it in a restart: "
        "free space or fix the permissions there; the switch keeps retrying"
    )


def _document(kept: History, id_: str) -> Document:
    try:
        return read_stored(kept.version(id_).text)
    except Invalid as invalid:
        raise SwitchError(f"this version of AppSwitch cannot read policy {id_} ({invalid}): upgrade it") from None
