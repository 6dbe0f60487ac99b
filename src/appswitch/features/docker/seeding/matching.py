"""Decides which of the source's volumes a new one starts with, and which are copied together. It does no I/O.

A *request* is the body that creates a volume of this copy, with the engine's name and labels.
"""

import re
from collections.abc import Collection, Mapping, Sequence

from appswitch.features.docker.names import PROJECT_LABEL, Names, labels_of
from appswitch.features.docker.seeding.ledger import DataSource
from appswitch.features.docker.settings import Document

KEY_LABEL = "com.docker.compose.volume"
#: Compose offers to delete a volume whose definition has another digest than this label.
_DIGEST_LABEL = "com.docker.compose.config-hash"
_ANONYMOUS_NAME = re.compile(r"[0-9a-f]{64}")


def has_own_storage(request: Document) -> bool:
    """Return whether a new volume is an empty folder. Any other may lead to data that exists, even the source's."""
    return (request.get("Driver") or "local") == "local" and "device" not in (request.get("DriverOpts") or {})


class VolumeMatching:
    """Compares a copy that has these `names` with its source, given listings of the engine's volumes and containers.

    `projects` has the further Compose projects that the source's folder is known to have started.
    """

    def __init__(
        self,
        names: Names,
        source: DataSource,
        volumes: Sequence[Document],
        containers: Sequence[Document],
        projects: Collection[str],
    ) -> None:
        self._names, self._source, self._source_names = names, source, Names.of(source.settings)
        self._volumes = {row["Name"]: row for row in volumes if self._is_usable(row)}
        self._projects = {*source.settings.projects, *projects}
        self._groups = [
            {mount["Name"] for mount in row.get("Mounts") or () if mount["Type"] == "volume" and mount["RW"]}
            for row in containers
        ]

    def match(self, request: Document) -> str | None:
        """Return the source's volume with the same key in Compose, or else the one with the same name.

        The main folder has the machine's names, among which an unrelated project may have the same key, such as `data`.
        """
        key, project = labels_of(request).get(KEY_LABEL), self._project_in_source(request)
        keyed = [row for row in self._volumes.values() if key and labels_of(row).get(KEY_LABEL) == key]
        in_project = [row for row in keyed if self._project_of(row) == project]
        name = self._names.shown(request["Name"])
        named = [
            row
            for row in self._volumes.values()
            if self._source_names.shown(row["Name"]) == name
            and (self._project_of(row) in ("", project) or self._is_known(row))
        ]
        for rows in (in_project, list(filter(self._is_known, keyed)), named):
            if len(rows) == 1:
                return str(rows[0]["Name"])
        return None

    def companions(self, origin: str) -> set[str]:
        """Return one of the source's volumes, with all that containers which write to it connect it to."""
        found = {origin}
        while added := {name for group in self._groups if group & found for name in group} - found:
            found |= added
        return found & self._volumes.keys()

    def predicted_request(self, origin: str, related: Document) -> Document | None:
        """Return the request that this copy will send for a volume of the source, judging by a `related` request."""
        row = self._volumes[origin]
        if "device" in (row.get("Options") or {}):
            return None
        name, labels = self._source_names.shown(origin), self._source_names.shown_labels(labels_of(row))
        labels.pop(_DIGEST_LABEL, None)
        if project := self._project_of(row):
            related_origin = self.match(related)
            is_same_project = related_origin and self._project_of(self._volumes[related_origin]) == project
            if not is_same_project or PROJECT_LABEL not in labels_of(related):
                return None
            labels[PROJECT_LABEL] = self._names.shown(labels_of(related)[PROJECT_LABEL])
            if name == f"{project}_{labels.get(KEY_LABEL)}":
                name = f"{labels[PROJECT_LABEL]}_{labels[KEY_LABEL]}"
        return {"Name": self._names.real(name), "Labels": self._names.real_labels(labels)}

    def batch(self, wanted: Collection[str], waiting: Mapping[str, Document]) -> dict[str, tuple[Document, str]]:
        """Return the request and the origin of each volume that is copied under one pause with the `wanted` ones.

        That includes volumes which the copy has not asked for yet, because a later state of one would not fit the rest.
        """
        origins = {name: origin for name, request in waiting.items() if (origin := self.match(request))}
        batch = {name: (waiting[name], origins[name]) for name in wanted if name in origins}
        for related, first in list(batch.values()):
            for origin in sorted(self.companions(first) - {first}):
                if names := [name for name in origins if origins[name] == origin]:
                    batch |= {name: (waiting[name], origin) for name in names}
                elif request := self.predicted_request(origin, related):
                    batch.setdefault(request["Name"], (request, origin))
        return batch

    def _is_usable(self, row: Document) -> bool:
        is_named = not _ANONYMOUS_NAME.fullmatch(row["Name"])
        return is_named and row["Driver"] == "local" and self._source_names.may_use(self._source_names.owner_of(row))

    def _is_known(self, row: Document) -> bool:
        """Return whether a volume is the source's own, and not merely one that it could name."""
        return self._source_names.owner_of(row) == self._source_names.owner or self._project_of(row) in self._projects

    def _project_of(self, row: Document) -> str:
        return self._source_names.shown(labels_of(row).get(PROJECT_LABEL, ""))

    def _project_in_source(self, request: Document) -> str:
        """Return the name that the Compose project of a request has in the source, or ""."""
        project = self._names.shown(labels_of(request).get(PROJECT_LABEL, ""))
        return self._source.folder_project if project and project == self._source.own_folder_project else project
