"""Makes all changes to this host's policy: applies new versions, and adopts those that other hosts offer.

A file lock admits one process at a time. A version is announced last, in this host's *head* record, once it is in force
here. To *cut* is to close the open connections that it denies. A *proof* is an admin host's signature of it.
"""

import datetime
import fcntl
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from appswitch.cluster import policy_heads
from appswitch.cluster.policy_heads import CutReport, Head, PolicyFailure
from appswitch.control.errors import SwitchError
from appswitch.model.policy import restrictions
from appswitch.model.policy.document.reader import Invalid, PolicyDocument, read, read_stored
from appswitch.model.policy.document.review import failed_tests
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.versions import MAX_PACKED_SIZE, Version, id_of, number_of
from appswitch.model.telemetry import event
from appswitch.switch import enforcement
from appswitch.switch.policy import exchange, health, history, users
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.policy.history import History
from appswitch.switch.queries.view import View
from appswitch.table import changes, compiled
from appswitch.table.store import Table
from appswitch.table.telemetry import events
lazy from appswitch.switch.policy.cut import cut

log = logging.getLogger("appswitch.policy")

#: Seconds for the supervisor and the router to withdraw the names and addresses that new `[[owner]]` entries deny.
_WITHDRAWAL_TIMEOUT = 2.0


@dataclass(frozen=True, slots=True)
class Store:
    """This host's policy versions, on disk and in the service table."""

    view: View
    table: Table
    security: PolicySecurity
    path: str  # the history file
    cluster: str = ""  # the label of this host's cluster, if any
    founder: bool = False  # whether this host created the cluster

    @property
    def _runtime_path(self) -> str:
        """The copy of the history that the running switch uses, because `path` may be deleted or on a full disk."""
        return f"{self.view.run_dir.state}/policy.json"

    def _admin_secret(self) -> bytes:
        """Return the signing key, or b"" unless this host is an admin of a secure cluster. May raise SwitchError."""
        return self.security.admin_secret() if self.table.trust.authority() else b""

    def _signed(self, stored: History) -> History:
        """Sign all versions if this host is an admin. That is safe because each was applied here or had a proof."""
        if stored.cluster != self.cluster or not (secret := self._admin_secret()):
            return stored
        return stored._replace(
            proofs={id_: self.security.sign(secret, id_, packed) for id_, packed in stored.packed.items()}
        )

    def versions(self) -> History:
        """Load the history. Raises SwitchError if it cannot be read."""
        return history.load(self._runtime_path if os.path.exists(self._runtime_path) else self.path)

    def restore(self) -> None:
        """Enforce the saved policy in a newly created table. Raises SwitchError if it cannot be read."""
        stored = history.load(self.path)
        if stored.current is not None:
            history.save(self._runtime_path, stored)
            self._enforce(stored.version(stored.current), _parse_version(stored, stored.current))
            self._publish(stored, {})

    def catch_up(self, *, has_adopted: bool = True) -> bool:
        """Adopt other hosts' versions, and offer those that they may lack. Return whether the result is on disk.

        `has_adopted` is False while the view may still lack the programs of a previous switch. Raises SwitchError if
        the newest version cannot be read, and OSError if the run directory is full.
        """
        self.security.check_supported(self.table)
        with self._locked():
            stored = self._catch_up()
            if has_adopted:
                self._run_missed_cut(stored)
            return policy_heads.head_of(self.table).failure is None

    def _run_missed_cut(self, stored: History) -> None:
        """Cut once for adopted programs, if a version with `--cut` was applied while they had no switch."""
        if (previous := self.table.policy.adopted_from()) is None:
            return
        if stored.current and stored.has_cut_after(previous or None):
            report = self._cut_denied(stored.current).truncated()
            policy_heads.put_head(self.table, policy_heads.head_of(self.table)._replace(cut=report))
        self.table.policy.set_adopted_from(None)

    def apply(
        self,
        text: str,
        *,
        after: str | None,
        cutting: bool,
        user: str,
        note: str,
        allow_unknown_keys: bool = False,
        force: bool = False,
    ) -> CutReport:
        """Enforce and announce a new version, if `after` is still the current id. Raises SwitchError or OSError."""
        self.security.check_supported(self.table)
        if self.table.trust.authority() and not self._admin_secret():
            raise SwitchError(
                "only an admin host may change the policy of a secure cluster: `appswitch trust` shows which they are"
            )
        document = self._validate(text, allow_unknown_keys)
        if not force:
            self._check_enforceable(document)
        if self.table.trust.authority() and (admin := self.security.rotating_admin()):
            raise SwitchError(f"{admin} is replacing the cluster's authority: afterwards, apply the policy there")
        with self._locked():
            stored = self._catch_up()
            if stored.current != after:
                raise SwitchError("another policy was applied meanwhile: see `appswitch policy history`, and try again")
            heads = policy_heads.cluster_heads(self.table, self.cluster, self.security.verify)
            known_ids = [*stored.packed, *(id_ for head in heads.values() for id_ in head.has)]
            number = 1 + max(map(number_of, known_ids), default=0)
            now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
            version = Version(number, text, cutting, now, user, self.table.policy.access().host, note, stored.lineage())
            packed = version.pack()
            if len(packed) > MAX_PACKED_SIZE:
                raise SwitchError(f"the policy takes more than {MAX_PACKED_SIZE >> 10} KiB when compressed: shorten it")
            id_ = id_of(packed)
            updated = self._signed(History(self.cluster, stored.packed).merged({id_: packed}))
            # If this process dies halfway, `catch_up` repairs the state.
            changes.wake(self.table.directory, policy_heads.HEAD)
            history.save(self.path, updated)
            try:
                history.save(self._runtime_path, updated)
                self._enforce(version, document)
            except OSError:
                for path in (self.path, self._runtime_path):
                    history.save(path, stored)
                raise
            report = self._cut_denied(id_) if cutting else None
            try:
                self._publish(updated, heads, cut=report)
            except OSError as error:
                raise SwitchError(
                    f"{version.title} is in force on this host only, because {self.view.run_dir} cannot be written "
                    f"({error.strerror}): free space there, and the switch sends it to the other hosts"
                ) from None
            return report or CutReport(id_, 0, [])

    def _check_enforceable(self, document: PolicyDocument) -> None:
        """Raise SwitchError if the policy denies anything, and a hostile program could get past it on this host."""
        if (gap := self.view.confinement_gap) and restrictions.denies_anything(document.default, document.rules):
            raise SwitchError(
                f"the policy cannot be enforced, because {enforcement.describe(gap)}: {enforcement.REMEDY}, or add "
                "--force if it need only catch mistakes"
            )

    def _validate(self, text: str, allow_unknown_keys: bool) -> PolicyDocument:
        """Parse the policy and run its tests. Raises SwitchError if it is invalid."""
        stored = self.versions()
        is_rollback = any(stored.version(id_).text == text for id_ in stored.packed)
        try:
            document = read_stored(text) if is_rollback else read(text, allow_unknown_keys=allow_unknown_keys)
            if failed := next(failed_tests(document), None):
                raise Invalid(*failed)
        except Invalid as invalid:
            raise SwitchError(f"the policy is refused: {invalid}") from None
        return document

    def _catch_up(self) -> History:
        """Do the work of `catch_up` with the lock held. A failure is announced to other hosts before it is raised."""
        heads = policy_heads.cluster_heads(self.table, self.cluster, self.security.verify)
        updated = self._merged_with_offers(heads)
        if updated.current is None:
            return updated
        try:
            self._adopt(updated, updated.current, heads)
        except (SwitchError, OSError) as error:
            if isinstance(error, OSError):
                text = _save_error_message(updated.current, self.view.run_dir.path, error)
            else:
                text = f"cannot read policy {updated.current}: upgrade AppSwitch on it"
            failure = PolicyFailure(updated.current, text)
            with suppress(OSError):
                policy_heads.put_head(self.table, policy_heads.head_of(self.table)._replace(failure=failure))
            raise
        return updated

    def _merged_with_offers(self, heads: dict[str, Head]) -> History:
        updated = self.versions()
        if self.founder:
            updated = updated._replace(cluster=self.cluster)
        # A history from outside this cluster applies only to this host, and only until the cluster has a policy.
        cluster_history = updated if updated.cluster == self.cluster else History(self.cluster, {})
        if self.table.trust.authority() is None:
            fetched = exchange.fetch(self.table, heads, cluster_history, self.security)
            return cluster_history.merged(fetched) if fetched else updated
        # The same goes for versions from before the cluster was secure, unless an admin has them too.
        verified = next((head.proofs for head in heads.values()), None) or {}  # every head has all verified proofs
        proofs = {**verified, **self._signed(cluster_history).proofs}
        proven = {
            id_: packed
            for id_, packed in cluster_history.packed.items()
            if self.security.covers(proofs.get(id_), packed)
        }
        cluster_history = History(self.cluster, proven, proofs)
        cluster_history = cluster_history.merged(exchange.fetch(self.table, heads, cluster_history, self.security))
        return cluster_history if cluster_history.packed else updated

    def _adopt(self, updated: History, current: str, heads: dict[str, Head]) -> None:
        """Enforce, save, then announce. In this order, a full disk cannot keep the previous version in force."""
        previous = policy_heads.head_of(self.table)
        report = None
        failure = None
        if current != previous.current:
            version = updated.version(current)
            self._enforce(version, _parse_version(updated, current))
            if updated.has_cut_after(previous.current):
                report = self._cut_denied(current)
        try:
            # After a failed fsync the file may look right without being on disk.
            save = history.save if previous.failure else history.ensure_saved
            save(self.path, updated)
        except OSError as error:
            failure = PolicyFailure(current, _save_error_message(current, self.path, error))
            if failure != previous.failure:
                log.error("this host %s", failure.text)
        history.ensure_saved(self._runtime_path, updated)
        self._publish(updated, heads, failure, report)

    def _publish(
        self,
        updated: History,
        heads: dict[str, Head],
        failure: PolicyFailure | None = None,
        cut: CutReport | None = None,
    ) -> None:
        reported = policy_heads.head_of(self.table).overruled
        for id_ in updated.conflicts():
            if id_ not in reported and updated.current:
                text = health.conflict(id_, updated.current)
                log.warning("%s", text)
                title = updated.version(id_).title
                events.add(self.table.directory, [event.Event(event.POLICY, event.CHANGED, title, text)])
        exchange.publish(self.table, updated, heads, failure, cut, is_admin=bool(self._admin_secret()))

    def _cut_denied(self, version_id: str) -> CutReport:

        return cut(self.view, self.table, version_id)

    def _enforce(self, version: Version, document: PolicyDocument) -> None:
        """Write the policy into the table. If it has changed, wait until the other processes have applied it."""
        policy = self.table.policy
        had_owners = bool(self.table.policy.owners())
        new_owners = Owners(document.owners, version.title, self.view.network)
        if not policy.put(version.title, document.compiled, document.default, document.default_line, new_owners):
            return
        self.table.holds.end_denied()
        if had_owners or new_owners:
            changes.wait_until_handled(self.table.directory, changes.ACCESS, _WITHDRAWAL_TIMEOUT)
        compiled.wait(self.table.directory, self.table.version())  # for the BPF maps of `--generator kernel`
        detail = f"in force, applied by {version.user} on {version.host}"
        events.add(self.table.directory, [event.Event(event.POLICY, event.CHANGED, version.title, detail)])
        log.info("%s is in force, applied by %.80r on %.80r", version.title, version.user, version.host)
        if self.table.trust.authority():
            self.security.on_enforced(version)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the policy lock. User names are looked up outside it, because that may be slow."""
        users.look_up(self.table, {entry.identity.uid for entry in self.view.entries})
        with open(f"{self.view.run_dir.state}/policy.lock", "wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
        with suppress(OSError):  # the table is full: the next change tries again
            users.look_up_names(self.table, set(self.table.policy.owners().user_names()))


def _save_error_message(id_: str, path: str, error: OSError) -> str:
    return (
        f"cannot save policy {id_} in {path} ({error.strerror}), and may lose it in a restart: "
        "free space or fix the permissions there; the switch keeps retrying"
    )


def _parse_version(stored: History, id_: str) -> PolicyDocument:
    try:
        return read_stored(stored.version(id_).text)
    except Invalid as invalid:
        raise SwitchError(f"this version of AppSwitch cannot read policy {id_} ({invalid}): upgrade it") from None
