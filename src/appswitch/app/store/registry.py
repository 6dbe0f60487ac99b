"""Finds and updates the records of a user's copies, as `identity.py` decides."""

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from appswitch.app.file import git_layout, loader, releases, start_command
from appswitch.app.sandbox.store import ConfinementStore
from appswitch.app.store import checkouts, earlier_files, identity, records, state
from appswitch.app.store.checkouts import Fate, KnownCheckout
from appswitch.app.store.identity import Site
from appswitch.app.store.records import CopyRecord, Origin
from appswitch.control.errors import SwitchError
from appswitch.features.docker.seeding import ledger
from appswitch.linux import folder_id
from appswitch.linux.folder_id import FolderId


def is_default_file(file: Path) -> bool:
    """Return whether a folder has this application without --file."""
    return start_command.is_command(file) or loader.locate(file.parent) == file


def identity_of(folder: Path) -> FolderId | None:
    with suppress(OSError):
        return folder_id.of(folder)
    return None


class CopyRegistry:
    """The records in these state `homes`, as they were when it first read them. The methods raise SwitchError."""

    def __init__(self, homes: Sequence[str]) -> None:
        self._homes = homes
        self._sites: dict[Path, Site] = {}

    @cached_property
    def _records(self) -> dict[Path, CopyRecord]:
        found = [*records.read_all(self._homes), *earlier_files.docker_records(self._homes)]
        return {record.path: record for record in found}

    @property
    def records(self) -> list[CopyRecord]:
        return list(self._records.values())

    def of_run(self, run: Path, file: str) -> CopyRecord | None:
        """Return the record of the run with this directory and application file."""
        path = str(run)
        return next((each for each in self.records if path in each.origins and each.origins[path].file == file), None)

    def site_of(self, folder: Path) -> Site:
        if folder not in self._sites:
            self._sites[folder] = self._inspect(folder)
        return self._sites[folder]

    def find(self, file: Path, as_name: str) -> CopyRecord | None:
        """Return the record of a file's copy. `as_name` is its name if --as has chosen that, or else ""."""
        return identity.find(self.records, self.site_of(file.parent), as_name, _variant(file))

    def register(
        self, file: Path, name: str, as_name: str, home: str, *, is_confined: bool, needs_setup: bool = False
    ) -> CopyRecord:
        """Like `find`, but store where the copy is now, in a new record in `home` if it has none."""
        folder = file.parent
        site = self._sites[folder] = self.site_of(folder)._replace(is_confined=is_confined)
        record = self.find(file, as_name) or records.new(home)
        checkout, repository = record.checkout, record.repository
        if not is_confined:  # its programs can rewrite git's files
            checkout, repository = self._mark_if_own(folder), str(git_layout.repository(folder))
        record = self._change(
            record,
            name=name,
            file=str(file),
            as_name=as_name,
            variant=_variant(file),
            folder=site.folder,
            checkout=checkout,
            subfolder=site.subfolder,
            repository=repository,
            is_confined=is_confined,
            needs_setup=needs_setup,
            browser=identity.own_browser_name(
                record._replace(name=name, file=str(file)), self._others(record), state.machine_id()
            ),
        )
        del self._sites[folder]  # it may have a new token
        return record

    def of_folder(self, folder: Path) -> list[CopyRecord]:
        """Return the records of all copies of a folder."""
        return [each for each in self.records if identity.evidence(each, self.site_of(folder))]

    def mark_prepared(self, record: CopyRecord) -> None:
        self._change(record, needs_setup=False)

    def at(self, path: Path) -> CopyRecord:
        if path not in self._records:
            raise SwitchError(f"the copy's record {path} is gone: run `appswitch app down`, then `appswitch app up`")
        return self._records[path]

    def find_or_draft(self, file: Path, as_name: str, home: str) -> CopyRecord:
        """Like `find`, but describe a copy that has no record by one that is not stored."""
        return self.find(file, as_name) or records.new(home)._replace(file=str(file), as_name=as_name)

    def docker_owner(self, record: CopyRecord, *, needs_prefix: bool = False) -> str:
        """Return the text that labels a copy's objects in Docker. A worktree's always has a prefix."""
        folder = Path(record.folder_path)
        needs_prefix |= checkouts.around(folder).is_worktree
        return identity.docker_owner(record, self.site_of(folder), self._others(record), needs_prefix=needs_prefix)

    def use_docker(
        self, record: CopyRecord, engine: str, kept: Sequence[str] | None = None, *, needs_prefix: bool = False
    ) -> CopyRecord:
        """Give a registered copy its owner in Docker, and store that this engine may have its objects."""
        folder = Path(record.folder_path)
        checkout = checkouts.around(folder)
        try:
            record = self._change(record, checkout=checkouts.mark(checkout, self._checkouts()))
        except OSError as error:
            if needs_prefix or checkout.is_worktree:  # the main folder's objects are found without a token
                raise SwitchError(
                    f"cannot record which containers are this copy's ({error.strerror}: {error.filename}): fix that, "
                    "or add --no-docker"
                ) from None
        self._sites.pop(folder, None)  # it may have a new token
        owner, others = self.docker_owner(record, needs_prefix=needs_prefix), self._others(record)
        earlier = [each for each in others if each.docker_owner == owner and not each.file]
        engines = {engine, *(path for each in (record, *earlier) for path in each.docker_engines)}
        record = self._change(record, docker_owner=owner, docker_engines=tuple(sorted(engines)), docker_kept=kept)
        for each in earlier:
            self.remove(each)
        return record

    def set_origin(self, record: CopyRecord, run: Path, origin: Origin) -> CopyRecord:
        """Store how a run of this copy was started. Its directory may have been another copy's before."""
        for other in self._others(record):
            if str(run) in other.origins:
                self._records[other.path] = records.set_origin(other, run, None)
        record = self._records[record.path] = records.set_origin(record, run, origin)
        return record

    def remove(self, record: CopyRecord) -> None:
        with suppress(OSError):  # the next `prune` finds it again
            Path(ledger.path_of(str(record.path))).unlink(missing_ok=True)
            record.path.unlink()
        del self._records[record.path]

    def remove_unused(self) -> None:
        """Remove the records of removed worktrees that have neither logs nor objects in Docker."""
        for record in self.records:
            is_unused = not record.docker_owner and not any(map(os.path.isdir, record.origins))
            if is_unused and record.checkout and checkouts.fate_of(record.checkout) is Fate.REMOVED:
                self.remove(record)

    def former_repositories(self, folder: Path) -> list[Path]:
        """Return the other paths that the repository of a folder has had."""
        repository, site = git_layout.repository(folder), self.site_of(folder)
        current = identity_of(repository)
        found = []
        for record in (each for each in self.records if not each.is_confined):
            if record.checkout and current and current.handle and current.matches(record.checkout.common_dir_id):
                found.append(record.checkout.common_dir)
            elif identity.evidence(record, site) and has_moved(record.repository, record.folder_path, folder):
                found.append(record.repository)
        return [Path(path) for path in dict.fromkeys(found) if path != str(repository)]

    def _inspect(self, folder: Path) -> Site:
        if releases.link_in(folder):
            return Site(str(folder))
        checkout, token = checkouts.around(folder), ""
        is_confined = ConfinementStore(self._homes).confined_folder(folder) is not None
        if checkout.git_dir is not None:
            with suppress(OSError):
                token = checkouts.own_token(checkout.git_dir, self._checkouts())
        return Site(str(folder), identity_of(folder), token, os.path.relpath(folder, checkout.root), is_confined)

    def _mark_if_own(self, folder: Path) -> KnownCheckout | None:
        """Describe a folder's checkout. A repository of another user's gets a token only for Docker."""
        checkout = checkouts.around(folder)
        with suppress(OSError):  # such as a read-only repository
            if checkout.git_dir and (self.site_of(folder).token or checkout.git_dir.stat().st_uid == os.geteuid()):
                return checkouts.mark(checkout, self._checkouts())
        return None

    def _checkouts(self) -> list[KnownCheckout]:
        return [record.checkout for record in self.records if record.checkout]

    def _others(self, record: CopyRecord) -> list[CopyRecord]:
        return [each for each in self.records if each.path != record.path]

    def _change(self, record: CopyRecord, **fields: object) -> CopyRecord:
        record = self._records[record.path] = records.change(record, **fields)
        return record


def has_moved(repository: str, former_folder: str, folder: Path) -> bool:
    """Return whether the repository of a folder has moved with it. Outside git, the repository is the folder."""
    is_outside_git = repository == former_folder
    return bool(repository) and former_folder != str(folder) and (is_outside_git or not os.path.lexists(repository))


def _variant(file: Path) -> str:
    return "" if is_default_file(file) else file.name
