"""Changes single files of a tar archive while it streams by, such as the names in an archive of images."""

import io
import json
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from posixpath import normpath
from typing import Any

from appswitch.features.docker.engine import BUFFER_SIZE
from appswitch.features.docker.images.tags import familiar, qualified
from appswitch.features.docker.settings import DockerError, Document

#: For the path of each file to change, the function that returns its new content.
FileChanges = Mapping[str, Callable[[bytes], bytes]]
_Rename = Callable[[str], str]
_MAX_CHANGED_FILE = 16 << 20
_IMAGE_NAME, _OCI_NAME = "io.containerd.image.name", "org.opencontainers.image.ref.name"


def rewrite(chunks: Iterable[bytes], changes: FileChanges) -> Iterator[bytes]:
    """Yield the changed archive, uncompressed. Raises DockerError."""
    source = io.BufferedReader(_ChunkReader(iter(chunks)), BUFFER_SIZE)
    by_path = {_absolute(path): change for path, change in changes.items()}
    try:
        # With `stream`, which its type stub lacks, tarfile does not keep every member in memory.
        with tarfile.open(None, "r|*", source, BUFFER_SIZE, stream=True) as archive:  # type: ignore[call-overload]
            while member := archive.next():
                yield from _member(archive, member, by_path.get(_absolute(member.name)))
    except (tarfile.TarError, EOFError) as error:
        raise DockerError(f"the archive cannot be read ({error}): give a complete tar file") from None
    while source.read(BUFFER_SIZE):  # the sender must be able to finish
        pass
    yield bytes(2 * tarfile.BLOCKSIZE)


def renaming(rename: _Rename) -> FileChanges:
    """Return the changes that rename the images in an archive of `docker save`, in each of its three indexes."""
    indexes: dict[str, Callable[[_Rename, Any], object]] = {
        "manifest.json": _rename_manifest,
        "repositories": _rename_repositories,
        "index.json": _rename_index,
    }
    return {path: partial(_change_json, path, partial(change, rename)) for path, change in indexes.items()}


def _absolute(path: str) -> str:
    return normpath("/" + path.lstrip("/"))


def _member(
    archive: tarfile.TarFile, member: tarfile.TarInfo, change: Callable[[bytes], bytes] | None
) -> Iterator[bytes]:
    content = archive.extractfile(member) if member.isreg() else None
    if content is None:
        member.size = 0
    elif change:
        if member.size > _MAX_CHANGED_FILE:
            raise DockerError(f"{member.name} in the archive is larger than {_MAX_CHANGED_FILE >> 20} MiB", 413)
        content = io.BytesIO(changed := change(content.read()))
        member.size = len(changed)
    if content is not None:
        member.type = tarfile.REGTYPE  # the holes of a sparse file are written out
    headers = member.pax_headers.items()
    member.pax_headers = {key: value for key, value in headers if key != "size" and not key.startswith("GNU.sparse.")}
    yield member.tobuf(tarfile.PAX_FORMAT)
    while content is not None and (data := content.read(BUFFER_SIZE)):
        yield data
    if padding := -member.size % tarfile.BLOCKSIZE:
        yield bytes(padding)


def _change_json(path: str, change: Callable[[Any], object], content: bytes) -> bytes:
    try:
        return json.dumps(change(json.loads(content))).encode() + b"\n"
    except ValueError, TypeError, AttributeError, RecursionError:
        raise DockerError(f"{path} in the archive is malformed: make the archive again with `docker save`") from None


def _rename_manifest(rename: _Rename, entries: list[Document] | None) -> object:
    for entry in entries or ():
        if entry.get("RepoTags"):
            entry["RepoTags"] = list(map(rename, entry["RepoTags"]))
    return entries


def _rename_repositories(rename: _Rename, repositories: Document | None) -> object:
    renamed: dict[str, Document] = {}
    for name, tags in (repositories or {}).items():
        renamed.setdefault(rename(name), {}).update(tags)
    return renamed


def _rename_index(rename: _Rename, index: Document) -> object:
    for entry in index.get("manifests") or ():
        annotations = entry.get("annotations") or {}
        oci_name = annotations.get(_OCI_NAME, "")
        is_whole_name = "/" in oci_name or ":" in oci_name  # it may be only a tag
        if name := annotations.get(_IMAGE_NAME) or (oci_name if is_whole_name else ""):
            annotations[_IMAGE_NAME] = qualified(rename(familiar(name)))
    return index


class _ChunkReader(io.RawIOBase):
    """A file that has the bytes of an iterator."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        rest = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(rest))
        buffer[:size] = rest[:size]
        self._rest = rest[size:]
        return size
