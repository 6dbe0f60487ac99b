"""Decides from which image a separate copy's build starts when it names a tag. This module does no I/O."""

import re
from collections.abc import Collection, Sequence
from typing import NamedTuple

from appswitch.features.docker.images import views
from appswitch.features.docker.images.tags import ImageTags, is_private, with_tag
from appswitch.features.docker.settings import DockerError, Document

#: How each builder reports that it turns to an image.
_USED_IMAGE = re.compile(r"(?:load metadata for|^FROM|^Step \d+/\d+ : (?i:FROM)(?: --\S+)*) (\S+)")


def hidden_advice(name: str) -> str:
    return (
        f"{name} was built outside this copy, perhaps from other code: build it in this copy, or take that image with "
        f"`appswitch app run -- docker tag {name} {name}`"
    )


class BaseImages(NamedTuple):
    """The tags for which a builder must not take the shared image: the copy's `own`, and those `hidden` from it."""

    tags: ImageTags
    own: Collection[str] = ()
    hidden: Collection[str] = ()

    @classmethod
    def of(cls, tags: ImageTags, rows: Sequence[Document]) -> BaseImages:
        """Find them in the engine's listing of images."""
        own = views.own_tags(rows, tags)
        built = {tag for row in filter(views.is_built_by_compose, rows) for tag in views.tags_of(row)}
        return cls(tags, own, {tag for tag in built - own if not is_private(tag)})

    @property
    def is_empty(self) -> bool:
        return not (self.own or self.hidden)

    def real(self, name: str) -> str | None:
        """Return the private name to start from, or None for the shared one. Raises DockerError if that is hidden."""
        if with_tag(name) in self.hidden:
            raise DockerError(hidden_advice(with_tag(name)), 404)
        return self.tags.real(name) if with_tag(name) in self.own else None

    def check_step(self, step: str) -> None:
        """Raise DockerError if a builder whose sources cannot be changed reports that it takes the wrong image."""
        for name in filter(self.real, _USED_IMAGE.findall(step)):
            raise DockerError(
                f"this build cannot start from this copy's image {with_tag(name)}, because AppSwitch cannot change "
                "its Dockerfile: build from a local folder with DOCKER_BUILDKIT=0, or use Buildx and Docker 25 or later"
            )
