"""Notes a copy's new volumes, and seeds them before a container mounts them."""

import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Protocol

from appswitch.features.docker import usage
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import CONTAINERS, PROJECT_LABEL, VOLUMES, Names, labels_of
from appswitch.features.docker.seeding import copier, ledger, matching
from appswitch.features.docker.seeding.copier import Copier
from appswitch.features.docker.seeding.ledger import DataSource, VolumeLedger
from appswitch.features.docker.seeding.matching import VolumeMatching
from appswitch.features.docker.settings import DockerError, DockerSettings, Document

#: Seconds after which a client that waits for its turn gets a sign of life.
_KEEPALIVE_INTERVAL = 2.0


class SeedingClient(Protocol):
    """The client whose request waits for volumes."""

    def tell(self, text: str) -> None: ...

    def keep_alive(self) -> None: ...


class Seeder:
    """The seeding of one copy, which does nothing without a source. Any thread may use it. It raises DockerError."""

    def __init__(self, settings: DockerSettings) -> None:
        self._settings, self._names = settings, Names.of(settings)
        self._engine = DockerEngine(settings.engine)
        self._record = settings.record if self._names.is_separate else ""
        self._turn = threading.Lock()

    def has_source(self) -> bool:
        return ledger.read(self._record).source is not None

    def recover(self) -> None:
        """Remove the volumes that an earlier proxy has left incomplete. If that fails, `seed` tries again."""
        with self._turn, suppress(DockerError):
            self._remove_incomplete()

    def expect(self, request: Document, client: SeedingClient, *, is_implied: bool = False) -> None:
        """Note a volume that is about to be created. One that a mount implies may have had a fuller request before."""
        state, name = ledger.read(self._record), request["Name"]
        is_known = name in state.waiting
        is_due = is_known or (state.source is not None and name not in state.seeded)
        if not name or not is_due or (is_implied and is_known) or self._engine.inspect(VOLUMES, name):
            return
        if matching.has_own_storage(request):
            self._update(
                lambda now: now if name in now.seeded else now._replace(waiting={**now.waiting, name: request})
            )
        else:
            self._update(partial(_settled, [name], is_seeded=False))
            client.tell(
                f"the volume {self._shown([name])} is not seeded, because it has a driver or a device of its own"
            )

    def seed(self, mounted: Sequence[Document], client: SeedingClient) -> set[str]:
        """Prepare the volumes with these requests for a new container. Return the names of those that had to wait."""
        for request in mounted:
            self.expect(request, client, is_implied=True)
        if not (names := {request["Name"] for request in mounted} & ledger.read(self._record).waiting.keys()):
            return set()
        while not self._turn.acquire(timeout=_KEEPALIVE_INTERVAL):
            client.keep_alive()
        try:
            self._remove_incomplete()
            state = ledger.read(self._record)
            if wanted := sorted(names & state.waiting.keys()):
                self._seed(state, wanted, client)
        finally:
            self._turn.release()
        return names

    def _seed(self, state: VolumeLedger, wanted: Sequence[str], client: SeedingClient) -> None:
        batch = self._batch(state, state.source, wanted) if state.source else {}
        requests = {name: state.waiting[name] for name in wanted} | {name: each for name, (each, _) in batch.items()}
        self._update(lambda now: now._replace(waiting={**requests, **now.waiting}))
        for request in requests.values():  # this leaves an existing volume as it is
            self._engine.request(ApiCall("POST", "", (VOLUMES, "create")), request).raise_if_failed()
        if state.source and (unmatched := [name for name in wanted if name not in batch]):
            client.tell(f"{state.source.name} has no volume that matches {self._shown(unmatched)}, which starts empty")
        if state.source and batch:
            try:
                self._copy(state.source, {name: origin for name, (_, origin) in batch.items()}, client)
            except DockerError as error:
                with suppress(DockerError):  # the next attempt begins with this
                    self._remove_incomplete()
                raise DockerError(
                    f"the data of {state.source.name} was not copied into {self._shown(batch)}, because {error}: fix "
                    "that and try again, or start with empty volumes by `appswitch app up --data-from none`",
                    500,
                ) from None
        self._update(partial(_settled, requests, is_seeded=False))

    def _batch(self, state: VolumeLedger, source: DataSource, wanted: Sequence[str]) -> dict[str, tuple[Document, str]]:
        """Return the request and the origin of each volume that is copied now."""
        volumes, containers = self._engine.list(VOLUMES), self._engine.list(CONTAINERS)
        started = (row for row in containers if usage.is_from_checkout(row, source.settings.root))
        projects = {project for row in started if (project := labels_of(row).get(PROJECT_LABEL))}
        of_source = ledger.read(source.settings.record)
        whole = [row for row in volumes if row["Name"] not in of_source.waiting or row["Name"] in of_source.copying]
        batch = VolumeMatching(self._names, source, whole, containers, projects).batch(wanted, state.waiting)
        if any(origin in of_source.copying for _, origin in batch.values()):
            raise DockerError(f"{source.name} has not got all of its own data yet: try again when it is up", 500)
        existing = {self._names.shown(row["Name"]) for row in volumes if self._names.owner_of(row) == self._names.owner}
        return {
            name: entry
            for name, entry in batch.items()
            if name in state.waiting or not (name in state.seeded or self._names.shown(name) in existing)
        }

    def _copy(self, source: DataSource, origins: Mapping[str, str], client: SeedingClient) -> None:
        def on_news(message: Document) -> None:
            client.keep_alive()
            match message:
                case {"queued": 0}:
                    client.tell("waiting for another copy that is getting its data")
                case {"paused": [_, *_]}:
                    client.tell(f"the containers of {source.name} that write to these volumes are paused")
                case {"copied": copied, "total": total}:
                    client.tell(f"copied {_megabytes(copied)} of {_megabytes(total)} into {self._shown(names)}")

        with closing(Copier(self._engine, self._settings, origins)) as helper:
            if not (names := sorted(helper.empty_volumes())):  # a plain terminal may have filled one
                return
            self._update(lambda now: now._replace(copying=tuple(names)))
            client.tell(f"copying the data of {source.name} into {self._shown(names)}")
            size = helper.copy(names, on_news)
            self._update(partial(_settled, names, is_seeded=True))
        client.tell(f"copied {_megabytes(size)} from {source.name} into {self._shown(names)}")

    def _remove_incomplete(self) -> None:
        """Remove the volumes whose copying has not ended. They keep waiting, so they are seeded when they return."""
        state = ledger.read(self._record)
        if state.waiting:
            copier.await_all(self._engine, self._settings)
        for name in state.copying:
            if (reply := self._engine.request(ApiCall("DELETE", "", (VOLUMES, name)))).status != 404:
                reply.raise_if_failed()
        if state.copying:
            self._update(lambda now: now._replace(copying=()))

    def _update(self, change: Callable[[VolumeLedger], VolumeLedger]) -> None:
        ledger.update(self._record, change)

    def _shown(self, names: Collection[str]) -> str:
        return ", ".join(sorted(map(self._names.shown, names)))


def _settled(names: Collection[str], state: VolumeLedger, *, is_seeded: bool) -> VolumeLedger:
    """Return the ledger in which these volumes wait no more."""
    return state._replace(
        waiting={name: request for name, request in state.waiting.items() if name not in names},
        copying=tuple(name for name in state.copying if name not in names),
        seeded=(*state.seeded, *names) if is_seeded else state.seeded,
    )


def _megabytes(size: int) -> str:
    return f"{size / 1e6:,.1f} MB"
