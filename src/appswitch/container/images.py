"""Which of a container's labels and annotations may come from its image.

Engines merge them with the user's. The image's author controls every byte of its JSON, so this reads it as Go does.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

#: A JSON object with its repeated keys.
_Object = tuple[tuple[str, Any], ...]
_LONE_SURROGATE = re.compile("[\ud800-\udfff]")
_DIGEST = re.compile(r"[a-z0-9]+:[0-9a-f]+")


def labels(configs: Iterable[Path], of_container: Mapping[str, str]) -> dict[str, str] | None:
    """Return the container's labels that one of these image configurations has too; None if that is not known."""
    try:
        images = [_load(path) for path in configs]
    except (OSError, ValueError, RecursionError):
        return None
    found = (each for image in images for config in _members(image, "config") for each in _members(config, "labels"))
    return _common(found, of_container) if images else None


def manifest_annotations(manifest: Path, of_container: Mapping[str, str]) -> dict[str, str]:
    """Return the container's annotations that the manifest has too. Raises OSError or ValueError."""
    return _common(_members(_load(manifest), "annotations"), of_container)


def configs_in(blobs: Path, digest: str) -> Iterator[Path]:
    """Yield an image's configurations in an OCI content store, for every platform that was pulled.

    `digest`: of its index or manifest. Raises OSError or ValueError.
    """
    document = _load(_blob(blobs, digest))
    for config in _members(document, "config"):
        yield from (_blob(blobs, each) for each in _members(config, "digest", str))
    for manifest in (each for entries in _members(document, "manifests", list) for each in entries):
        for each in _members(manifest, "digest", str):
            if _blob(blobs, each).exists() or _members(manifest, "data", str):  # an embedded one needs no blob
                yield from configs_in(blobs, each)


def _blob(blobs: Path, digest: str) -> Path:
    if not _DIGEST.fullmatch(digest):
        raise ValueError("not a digest")
    return blobs / digest.replace(":", "/")


def _load(path: Path) -> Any:
    return json.loads(path.read_bytes().decode(), object_pairs_hook=tuple)


def _members(document: Any, name: str, kind: type = tuple) -> list[Any]:
    """Go matches a field's name in any case, and merges repeated fields."""
    pairs = document if isinstance(document, tuple) else ()
    return [value for key, value in pairs if key.casefold() == name and isinstance(value, kind)]


def _common(objects: Iterable[_Object], of_container: Mapping[str, str]) -> dict[str, str]:
    pairs = ([_LONE_SURROGATE.sub("\ufffd", str(text)) for text in pair] for each in objects for pair in each)
    return {key: value for key, value in pairs if of_container.get(key) == value}
