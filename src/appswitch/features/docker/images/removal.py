"""Removes and prunes images, but no tag of another copy. The functions raise DockerError."""

import re
import time
from collections.abc import Iterable
from datetime import datetime

from appswitch.features.docker import filters
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.images import views
from appswitch.features.docker.images.catalog import IMAGES, FoundImage, ImageCatalog
from appswitch.features.docker.images.tags import ImageTags, is_private, repository_of
from appswitch.features.docker.images.transfer import is_true
from appswitch.features.docker.names import CONTAINERS, labels_of
from appswitch.features.docker.settings import DockerError, Document

_SECONDS = {"h": 3600, "m": 60, "s": 1, "ms": 1e-3, "us": 1e-6, "µs": 1e-6, "ns": 1e-9}
_DURATION_PIECE = r"([0-9]+\.?[0-9]*|\.[0-9]+)(h|ms|m|s|us|µs|ns)"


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
            f"conflict: unable to delete {found.name}, because this copy has not made it, and no pull would bring it "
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


def prune(catalog: ImageCatalog, given: filters.Filters) -> Document:
    """Remove the images without tags, and this copy's tags of unused images. No filter of the engine selects tags."""
    engine, tags = catalog.engine, catalog.tags
    report: Document = engine.ask("POST", IMAGES, "prune", filters=filters.encode(given | {"dangling": ["true"]}))
    records: list[Document] = report.get("ImagesDeleted") or []
    used = {row["ImageID"] for row in engine.list(CONTAINERS)}
    for row in engine.ask("GET", IMAGES, "json", **{"shared-size": "1"}) or ():
        if row["Id"] in used or not matches_prune(row, given, time.time()):
            continue
        for tag in views.tags_of(row):
            if tags.is_own(tag) if tags.is_separate else not is_private(tag):
                reply = engine.request(ApiCall("DELETE", "", (IMAGES, tag)))
                records += [] if reply.status in (404, 409) else reply.json() or []
        if {"Deleted": row["Id"]} in records:
            report["SpaceReclaimed"] += row["Size"] - max(row.get("SharedSize", 0), 0)
    return report | {"ImagesDeleted": _shown(records, tags) or None}


def matches_prune(row: Document, given: filters.Filters, now: float) -> bool:
    """Apply the filters of a prune to a listed image, as the engine does."""
    labels = labels_of(row)

    def has_all(key: str) -> bool:
        pieces = (label.partition("=") for label in given.get(key, ()))
        return all(labels.get(name) == value if equals else name in labels for name, equals, value in pieces)

    is_spared = "label!" in given and has_all("label!")
    is_old = all(row["Created"] <= _moment(text, now) for text in given.get("until", ()))
    return has_all("label") and is_old and not is_spared


def _moment(text: str, now: float) -> float:
    """Return the time that a duration before now, a date or a number of seconds stands for."""
    if re.fullmatch(f"(?:{_DURATION_PIECE})+", text):
        return now - sum(float(number) * _SECONDS[unit] for number, unit in re.findall(_DURATION_PIECE, text))
    try:
        return datetime.fromisoformat(text).timestamp() if "-" in text else float(text)
    except ValueError:
        raise DockerError(f"the filter until={text} is no time: give a duration such as 24h, or a date") from None


def _shown(records: Iterable[Document], tags: ImageTags) -> list[Document]:
    return [{key: tags.shown(value) for key, value in record.items()} for record in records]
