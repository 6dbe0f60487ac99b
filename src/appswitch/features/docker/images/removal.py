"""Removes and prunes images, but no tag of another copy. The functions raise DockerError."""

import json
import time
from collections.abc import Iterable

from appswitch.features.docker import filters
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import EngineReply
from appswitch.features.docker.images import views
from appswitch.features.docker.images.catalog import IMAGES, FoundImage, ImageCatalog
from appswitch.features.docker.images.tags import ImageTags, is_private, repository_of
from appswitch.features.docker.images.transfer import is_true, line_of
from appswitch.features.docker.names import CONTAINERS
from appswitch.features.docker.prunes import STREAM_TYPE
from appswitch.features.docker.settings import DockerError, Document


def names_to_remove(found: FoundImage, tags: ImageTags, *, is_forced: bool) -> list[str]:
    """Return the engine's names whose removal does what `docker rmi` means in a copy."""

    def may_remove(name: str) -> bool:
        if is_private(name):
            return tags.is_own(name)
        return not tags.is_separate or views.is_pulled(found.image, name)

    affected = views.tags_of(found.image) if found.is_by_id else [found.name]
    allowed = list(filter(may_remove, affected))
    if not found.image or allowed == affected:
        return [found.name]
    if not allowed and not all(map(is_private, affected)):
        raise DockerError(
            f"conflict: unable to delete {found.name}, because this copy has not made it, and a pull may not bring it "
            "back for the others: remove it in a plain terminal",
            409,
        )
    if len(set(map(repository_of, allowed))) > 1 and not is_forced:
        problem = "image is referenced in multiple repositories"
        raise DockerError(f"conflict: unable to delete {found.name} (must be forced) - {problem}", 409)
    return allowed


def remove(catalog: ImageCatalog, call: ApiCall, reference: str) -> list[Document]:
    """Do a request that deletes an image, and return the engine's records of that."""
    names = names_to_remove(catalog.find(reference), catalog.tags, is_forced=is_true(call.get("force")))
    replies = (catalog.engine.request(call._replace(pieces=(IMAGES, name))) for name in names)
    return _shown((record for reply in replies for record in reply.json() or ()), catalog.tags)


def is_plain_prune(catalog: ImageCatalog, given: filters.Filters) -> bool:
    """Return whether the engine's own prune would remove no tag of another copy."""
    if not {"false", "0"}.intersection(given.get("dangling", ())):
        return True
    if catalog.tags.is_separate:
        return False
    rows = catalog.engine.ask("GET", IMAGES, "json") or ()
    return not any(is_private(tag) for row in rows for tag in views.tags_of(row))


def prune(catalog: ImageCatalog, call: ApiCall) -> EngineReply:
    """Remove the images without tags, and this copy's tags of unused images. No filter of the engine selects tags."""
    given = filters.parse(call.get("filters"))
    reply = catalog.engine.request(call.with_parameter("filters", filters.encode(given | {"dangling": ["true"]})))
    is_streamed = reply.is_ok and any(value.startswith(STREAM_TYPE) for _, value in reply.headers)
    messages = [json.loads(line) for line in reply.body.splitlines()] if is_streamed else [{"aux": reply.json()}]
    if (report := messages[-1].get("aux")) is None:  # the stream has ended with an error
        return reply
    records, size = _remove_unused(catalog, {key: values for key, values in given.items() if key != "dangling"})
    report["ImagesDeleted"] = [*(report.get("ImagesDeleted") or ()), *records] or None
    report["SpaceReclaimed"] = report.get("SpaceReclaimed", 0) + size
    messages[-1:-1] = [{"status": action.lower(), "id": name} for record in records for action, name in record.items()]
    return reply._replace(body="".join(map(line_of, messages if is_streamed else [report])).encode())


def _remove_unused(catalog: ImageCatalog, given: filters.Filters) -> tuple[list[Document], int]:
    """Return the engine's records of the removals, and about how many bytes they have freed."""
    engine, tags = catalog.engine, catalog.tags
    selects = filters.prune_selection(given, IMAGES, time.time(), takes_named_volumes=False)
    used = {row["ImageID"] for row in engine.list(CONTAINERS)}
    rows = [row for row in engine.ask("GET", IMAGES, "json", **{"shared-size": "1"}) or () if row["Id"] not in used]
    records: list[Document] = []
    for tag in (tag for row in filter(selects, rows) for tag in views.tags_of(row)):
        if tags.is_own(tag) if tags.is_separate else not is_private(tag):
            reply = engine.request(ApiCall("DELETE", "", (IMAGES, tag)))
            if reply.status not in (404, 409):  # it is gone, or in use again
                records += reply.json() or ()
    deleted = {record.get("Deleted") for record in records}
    size = sum(row["Size"] - max(row.get("SharedSize", 0), 0) for row in rows if row["Id"] in deleted)
    return _shown(records, tags), size


def _shown(records: Iterable[Document], tags: ImageTags) -> list[Document]:
    return [{key: tags.shown(value) for key, value in record.items()} for record in records]
