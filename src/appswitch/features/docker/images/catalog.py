"""Finds the image that a copy's client means. The methods raise DockerError."""

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.features.docker import filters
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.images import views
from appswitch.features.docker.images.bases import BaseImages, hidden_advice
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
        return views.own_tags(self._tagged(), self.tags) if self.tags.is_separate else set()

    def bases(self) -> BaseImages:
        return BaseImages.of(self.tags, self._tagged())

    def view_of(self, names: Iterable[str]) -> views.ImageView:
        """Return the view for a few of the engine's tags. That is quicker than a listing of all images."""
        return views.ImageView(self.tags, {name for name in names if not is_private(name) and self.own(name)})

    def add_tag(self, source: str, name: str) -> None:
        """Give an image of the engine a tag of this copy."""
        repository, _, tag = self.tags.real(with_tag(name)).rpartition(":")
        self.engine.ask("POST", IMAGES, source, "tag", repo=repository, tag=tag)

    def _tagged(self) -> list[Document]:
        return self.engine.ask("GET", IMAGES, "json", filters=filters.encode({"dangling": ["false"]})) or []
