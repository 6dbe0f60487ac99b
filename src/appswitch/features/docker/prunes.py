"""Prunes a copy's containers, volumes or networks, and spares all others.

The engine does that itself wherever its filters can select the copy's objects. They can exclude only one label, which
the main copy needs for the label of the other copies. If it must spare more, it removes its objects one by one.
"""

import json
import time
from collections.abc import Iterator

from appswitch.features.docker import filters, replies
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine, Headers
from appswitch.features.docker.filters import Filters
from appswitch.features.docker.names import CONTAINERS, NETWORKS, VOLUMES, Names
from appswitch.features.docker.references import ABSENT
from appswitch.features.docker.settings import DockerError, Document

#: Since version 1.56 of the API, a client may ask for a message for each removed object. The last has the report.
STREAM_TYPE, _REPORT, _ERROR = b"application/jsonl", "aux", "errorDetail"
#: Since this version of the API, a prune spares named volumes unless it has the filter `all`.
_SPARES_NAMED_VOLUMES = (1, 42)
#: The filters of a listing that leave what nothing uses.
_UNUSED = {
    CONTAINERS: {"status": ["created", "exited", "dead"]},
    VOLUMES: {"dangling": ["true"], "driver": ["local"]},
    NETWORKS: {"dangling": ["true"]},
}
_DELETED = {CONTAINERS: "ContainersDeleted", VOLUMES: "VolumesDeleted", NETWORKS: "NetworksDeleted"}


class Pruning:
    """One request of a client. `headers` are those of the engine's reply, once there is a message."""

    def __init__(self, engine: DockerEngine, names: Names, call: ApiCall) -> None:
        self._engine = engine
        self._names = names
        self._call = call
        self._reports: list[Document] = []
        self.headers: Headers = ()

    @property
    def is_streamed(self) -> bool:
        return self._header(b"content-type").startswith(STREAM_TYPE)

    @property
    def report(self) -> Document:
        return replies.merge_prunes(self._reports, self._names)

    def messages(self) -> Iterator[Document]:
        """Remove the objects, and yield the messages of a streamed reply. Raises DockerError, unless that has begun."""
        has_begun = False
        try:
            for progress in self._remove():
                has_begun = self.is_streamed
                yield progress | {"id": self._names.shown(progress["id"])} if "id" in progress else progress
        except DockerError as error:
            if not has_begun:
                raise
            yield {_ERROR: {"message": self._names.shown_text(str(error))}}
        else:
            yield {_REPORT: self.report}

    def _remove(self) -> Iterator[Document]:
        given = filters.parse(self._call.get("filters"))
        if passes := filters.for_prune(given, self._names):
            for each in passes:
                yield from self._prune(each)
        else:
            # This removes nothing. The engine checks the filters, and shows the form of its reply.
            yield from self._prune(given | {"label": [ABSENT]})
            yield from self._remove_each(given)

    def _prune(self, selection: Filters) -> Iterator[Document]:
        with self._engine.open(self._call.with_parameter("filters", filters.encode(selection))) as stream:
            self.headers = stream.headers
            if stream.status != 200 or not self.is_streamed:
                self._reports.append(stream.whole().json())
                return
            for message in stream.documents():
                if _ERROR in message:
                    raise DockerError(message[_ERROR].get("message", json.dumps(message)), 500)
                if _REPORT in message:
                    self._reports.append(message[_REPORT])
                else:
                    yield message

    def _remove_each(self, given: Filters) -> Iterator[Document]:
        kind = self._call.kind
        version = self._call.version.removeprefix("v") or self._header(b"api-version").decode()
        is_old = (0,) < tuple(int(part) for part in version.split(".") if part.isdigit()) < _SPARES_NAMED_VOLUMES
        selects = filters.prune_selection(given, kind, time.time(), takes_named_volumes=is_old)
        unused = self._engine.list(kind, selection=_UNUSED[kind])
        rows = [row for row in unused if self._names.lists(self._names.owner_of(row)) and selects(row)]
        sizes = self._sizes() if rows else {}
        for row in rows:
            key = row.get("Id") or row["Name"]
            if not self._engine.request(ApiCall("DELETE", "", (kind, key))).is_ok:
                continue  # it is in use again, or gone; the engine's prune skips such objects too
            name = key if kind == CONTAINERS else row["Name"]
            space = {} if kind == NETWORKS else {"SpaceReclaimed": max(sizes.get(key, 0), 0)}
            self._reports.append({_DELETED[kind]: [name], **space})
            yield {"status": "deleted", "id": name}

    def _sizes(self) -> dict[str, int]:
        """Return the bytes that each unused container or volume takes, as far as the engine tells."""
        if self._call.kind == CONTAINERS:
            selection = filters.encode(_UNUSED[CONTAINERS])
            rows = self._engine.ask("GET", CONTAINERS, "json", size="1", filters=selection)
            return {row["Id"]: row.get("SizeRw", 0) for row in rows}
        if self._call.kind == NETWORKS:
            return {}
        reply = self._engine.request(ApiCall("GET", "", ("system", "df"), (("type", "volume"), ("verbose", "1"))))
        usage = reply.json() if reply.is_ok else {}  # an older engine measures for only one client at a time
        rows = usage.get("Volumes") or (usage.get("VolumeUsage") or {}).get("Items") or ()
        return {row["Name"]: (row.get("UsageData") or {}).get("Size", 0) for row in rows}

    def _header(self, name: bytes) -> bytes:
        return next((value for key, value in self.headers if key.lower() == name), b"")
