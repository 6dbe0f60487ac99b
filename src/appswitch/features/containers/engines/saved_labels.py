"""Remembers which of a Docker container's labels its image has too.

A container inherits its image's labels, and Docker does not say which labels are inherited. An image must not be able
to choose its own identity, as by claiming a Compose project. So the switch compares the container's labels with the
image's at each start.

Docker may delete an image that a container still uses, as its containerd image store does when the tag is built again.
Neither a container's labels nor its image can change, so the first comparison stays true. It is kept in Docker's folder
for the container, which only root can write, which survives a reboot, and which is removed with the container.

If the image was deleted before the container's first start, nothing has been saved. A container with labels must then
be created again.
"""

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.linux import storage
from appswitch.util import formats

log = logging.getLogger("appswitch.supervisor")

_FILE = "appswitch.image-labels.json"


def load(folder: Path) -> dict[str, str] | None:
    """Return the labels that were saved in a container's folder, or None if there is no usable file."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        document = json.loads((folder / _FILE).read_bytes())
        if document["version"] == formats.LABELS_FILE and isinstance(document["labels"], dict):
            return document["labels"]
    return None


def save(folder: Path, image_labels: Mapping[str, str]) -> None:
    """Save the labels in a container's folder. A failure is only logged, because the next start tries again."""
    data = json.dumps({"version": formats.LABELS_FILE, "labels": image_labels}).encode()
    try:
        storage.write_atomically(str(folder / _FILE), data)
    except OSError as error:
        log.warning("the container %s may not restart after its image is replaced: %s", folder.name[:12], error)
