"""Finds which of a container's labels and annotations may come from its image, which must not choose the identity.

Engines merge the image's values with the user's. The image's author controls every byte of its JSON, so this module
parses it exactly as Go, and therefore the engine, does.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

#: A JSON object as key-value pairs, which preserves repeated keys.
_Object = tuple[tuple[str, Any], ...]
_LONE_SURROGATE = re.compile("[\ud800-\udfff]")
_DIGEST = re.compile(r"[a-z0-9]+:[0-9a-f]+")


def labels(configs: Iterable[Path], container_values: Mapping[str, str]) -> dict[str, str] | None:
    """Return the labels of these configurations that the container has or clears, or None if they are unreadable."""
    try:
        images = [_load_json(path) for path in configs]
    except OSError, ValueError, RecursionError:
        return None
    sections = (section for image in images for section in _field_values(image, "config"))
    label_objects = (each for section in sections for each in _field_values(section, "labels"))
    return _shared_pairs(label_objects, container_values) if images else None


def manifest_annotations(manifest: Path, container_values: Mapping[str, str]) -> dict[str, str]:
    """Return the manifest's annotations that the container has or clears. Raises OSError or ValueError."""
    return _shared_pairs(_field_values(_load_json(manifest), "annotations"), container_values)


def configs_in(blobs: Path, digest: str) -> Iterator[Path]:
    """Yield the paths of an image's configurations in an OCI content store, for every platform that was pulled.

    `digest` identifies the image's index or manifest. Raises OSError or ValueError.
    """
    document = _load_json(_blob_path(blobs, digest))
    for config in _field_values(document, "config"):
        yield from (_blob_path(blobs, each) for each in _field_values(config, "digest", str))
    for manifest in (each for entries in _field_values(document, "manifests", list) for each in entries):
        for each in _field_values(manifest, "digest", str):
            is_embedded = _field_values(manifest, "data", str)  # such a manifest needs no blob
            if _blob_path(blobs, each).exists() or is_embedded:
                yield from configs_in(blobs, each)


def _blob_path(blobs: Path, digest: str) -> Path:
    if not _DIGEST.fullmatch(digest):
        raise ValueError("not a digest")
    return blobs / digest.replace(":", "/")


def _load_json(path: Path) -> Any:
    return json.loads(path.read_bytes().decode(), object_pairs_hook=tuple)


def _field_values(document: Any, name: str, kind: type = tuple) -> list[Any]:
    """Return all values of a field that have this type. Like Go, ignore the name's case and accept repeated fields."""
    pairs = document if isinstance(document, tuple) else ()
    return [value for key, value in pairs if key.casefold() == name and isinstance(value, kind)]


def _shared_pairs(objects: Iterable[_Object], container_values: Mapping[str, str]) -> dict[str, str]:
    """Return the pairs that the container has or clears. Like Go, replace lone surrogates with U+FFFD."""
    pairs = ([_LONE_SURROGATE.sub("\ufffd", str(text)) for text in pair] for each in objects for pair in each)
    return {key: value for key, value in pairs if container_values.get(key) in (value, "")}
