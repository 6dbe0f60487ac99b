"""Decides which images and tags a copy's clients see, and rewrites their descriptions. This module does no I/O."""

from collections.abc import Collection, Iterable

from appswitch.features.docker.images.tags import ImageTags, is_private, repository_of
from appswitch.features.docker.names import PROJECT_LABEL, labels_of
from appswitch.features.docker.settings import Document

_BUILDKIT_COMMENT = "buildkit.dockerfile.v0"
#: How the engine writes a time that was never set.
_NEVER = "0001-"


def tags_of(image: Document) -> list[str]:
    """Return the tags of an image, as a listing or an inspection describes it."""
    return [tag for tag in image.get("RepoTags") or () if not tag.startswith("<none>")]


def _is_from_registry(image: Document) -> bool:
    """Return whether a registry is known to have an image. In containerd's store, a built one has a digest too."""
    if "Descriptor" in image:
        return bool((image.get("Identity") or {}).get("Pull"))
    return any(not digest.startswith("<none>") for digest in image.get("RepoDigests") or ())


def is_built_by_compose(image: Document) -> bool:
    """Return whether Compose 2 or later has built an image on this machine."""
    return PROJECT_LABEL in labels_of(image) and not _is_from_registry(image)


def is_built(image: Document) -> bool:
    """Return whether an inspected image is known to have been built on this machine."""
    if _is_from_registry(image):
        return False
    if "Descriptor" in image:
        return is_built_by_compose(image) or bool(image.get("Parent") or (image.get("Identity") or {}).get("Build"))
    # In the engine's own store, neither a pull nor a load sets this time.
    was_tagged = not (image.get("Metadata") or {}).get("LastTagTime", _NEVER).startswith(_NEVER)
    has_builder = bool(image.get("Parent")) or image.get("Comment") == _BUILDKIT_COMMENT
    return is_built_by_compose(image) or (was_tagged and has_builder)


def is_pulled(image: Document, tag: str) -> bool:
    """Return whether a pull is known to bring back a tag of an inspected image."""
    repositories = map(repository_of, image.get("RepoDigests") or ())
    return repository_of(tag) in repositories and _is_from_registry(image)


def own_tags(rows: Iterable[Document], tags: ImageTags) -> set[str]:
    """Return the shown names of a copy's private tags in a listing."""
    return {tags.shown(tag) for row in rows for tag in tags_of(row) if tags.is_own(tag)}


class ImageView:
    """What one copy sees. `own` has the shown names of its private tags, which cover the shared ones."""

    def __init__(self, tags: ImageTags, own: Collection[str]) -> None:
        self._tags = tags
        self._own = own

    def image(self, image: Document) -> Document:
        """Return a row of a listing or an inspection, with the names that the copy sees."""
        hides_shared = self._tags.is_separate and is_built_by_compose(image)
        present = [key for key in ("RepoTags", "RepoDigests") if image.get(key)]
        return image | {key: self._names(image[key], hides_shared=hides_shared) for key in present}

    def listing(self, rows: Iterable[Document]) -> list[Document]:
        """Return the rows, except those of images that only have tags which the copy does not see."""
        pairs = ((row, self.image(row)) for row in rows)
        return [shown for row, shown in pairs if tags_of(shown) or not tags_of(row)]

    def history(self, steps: Iterable[Document]) -> list[Document]:
        return [step | {"Tags": self._names(step["Tags"]) or None} if step.get("Tags") else step for step in steps]

    def _names(self, real_names: Iterable[str], *, hides_shared: bool = False) -> list[str]:
        def is_seen(name: str) -> bool:
            if is_private(name):
                return self._tags.is_own(name)
            return name.startswith("<none>") or not (hides_shared or name in self._own)

        return list(dict.fromkeys(map(self._tags.shown, filter(is_seen, real_names))))


def show_usage(usage: Document, tags: ImageTags) -> None:
    """Rewrite the images in the reply of `docker system df`, in place."""
    for holder, key in ((usage, "Images"), (usage.get("ImageUsage") or {}, "Items")):
        if rows := holder.get(key):
            holder[key] = ImageView(tags, own_tags(rows, tags)).listing(rows)


def show_container(container: Document, tags: ImageTags) -> None:
    """Rewrite the names of a listed or inspected container's images, in place."""
    holder = container.get("Config") or container
    if holder.get("Image"):
        holder["Image"] = tags.shown(holder["Image"])
    for mount in [*(container.get("Mounts") or ()), *((container.get("HostConfig") or {}).get("Mounts") or ())]:
        if mount.get("Type") == "image":
            mount.update({key: tags.shown(mount[key]) for key in mount.keys() & {"Name", "Source"}})


def show_event(event: Document, tags: ImageTags) -> bool:
    """Rewrite the names of images in an event, in place. Return whether the copy sees the event."""
    actor = event.get("Actor") or {}
    attributes = actor.get("Attributes") or {}
    if event.get("Type") == "image":
        name = attributes.get("name", "")
        is_hidden = tags.is_separate and PROJECT_LABEL in attributes and event.get("Action") == "tag"
        if tags.is_foreign(name) or (is_hidden and not tags.is_own(name)):
            return False
    for holder, key in ((event, "from"), (event, "id"), (actor, "ID"), (attributes, "image"), (attributes, "name")):
        if holder.get(key):
            holder[key] = tags.shown(holder[key])
    return True
