"""Finds the image that a copy's client means. The methods raise DockerError."""

from typing import NamedTuple

from appswitch.features.docker import filters
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.images import views
from appswitch.features.docker.images.tags import ImageTags, familiar, is_private, with_tag
from appswitch.features.docker.settings import DockerError, Document

IMAGES = "images"
#: How the User-Agent of Compose 1 begins. That version puts no label on the images that it builds.
_COMPOSE_1 = "docker-compose/1."


class FoundImage(NamedTuple):
    """The engine's `name` for a client's reference, and the inspected `image`, which is empty if there is none."""

    name: str
    image: Document

    @property
    def is_by_id(self) -> bool:
        digits = self.image.get("Id", "").removeprefix("sha256:")
        is_tag = with_tag(self.name) in views.tags_of(self.image)
        return bool(digits) and not is_tag and digits.startswith(self.name.removeprefix("sha256:"))


def hidden_advice(name: str) -> str:
    return (
        f"{name} was built outside this copy, perhaps from other code: build it in this copy, or take that image with "
        f"`appswitch app run -- docker tag {name} {name}`"
    )


def private_tags(engine: DockerEngine, owner: str) -> list[Document]:
    """Return a copy's private tags as objects. `Id` is the name that removes one, and `Name` the one to show."""
    tags = ImageTags(owner)
    return [{"Id": tags.real(name), "Name": name} for name in sorted(ImageCatalog(engine, tags).own_tags())]


class ImageCatalog:
    """The images of one copy, for a client with the User-Agent `agent`."""

    def __init__(self, engine: DockerEngine, tags: ImageTags, agent: str = "") -> None:
        self.engine = engine
        self.tags = tags
        self._agent = agent

    def find(self, reference: str, *, with_hidden: bool = False) -> FoundImage:
        """Return the private image of a name, or else the shared one. Raises DockerError if that is hidden."""
        if is_private(reference):
            raise DockerError(f"No such image: {with_tag(reference)}", 404)
        if own := self.own(reference):
            return FoundImage(self.tags.real(reference), own)
        found = FoundImage(reference, self.engine.inspect(IMAGES, reference) or {})
        if self.hides(found.image) and not (with_hidden or found.is_by_id or "@" in reference):
            raise DockerError(f"No such image: {with_tag(reference)} ({hidden_advice(familiar(reference))})", 404)
        return found

    def own(self, reference: str) -> Document | None:
        """Inspect the image that has a name as a private one."""
        return self.engine.inspect(IMAGES, self.tags.real(reference)) if self.tags.is_separate else None

    def hides(self, image: Document) -> bool:
        """Return whether the shared tags of an image are hidden, so that Compose builds this copy's own."""
        is_built = views.is_built if self._agent.startswith(_COMPOSE_1) else views.is_built_by_compose
        return self.tags.is_separate and is_built(image)

    def own_tags(self) -> set[str]:
        """Return the shown names of the copy's private tags."""
        if not self.tags.is_separate:
            return set()
        selection = filters.encode({"dangling": ["false"]})
        return views.own_tags(self.engine.ask("GET", IMAGES, "json", filters=selection) or (), self.tags)

    def view(self) -> views.ImageView:
        return views.ImageView(self.tags, self.own_tags())
