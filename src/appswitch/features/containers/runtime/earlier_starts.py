"""Saves the image's labels (`engines/saved_labels.py`) for the Docker containers that an earlier release has started.

Those releases kept what they had read only in the container's bundle, which Docker deletes when the container stops.
"""

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.features.containers.engines import docker, saved_labels
from appswitch.features.containers.runtime.operations import NOTES_FILE, BundleNotes
from appswitch.linux import libc
from appswitch.linux.isolation import untrusted
from appswitch.linux.process import procfs


def save_image_labels(pids: Sequence[int]) -> None:
    """Save them for the containers with these first processes, unless that was done. This blocks."""
    for pid in pids:
        # The parent is containerd's shim, which works in the bundle and sees the engine's files.
        with (
            suppress(*docker.READ_ERRORS),  # the container has exited, or is another engine's
            libc.closing_fd(untrusted.open_root_process(procfs.parent(pid))) as process,
        ):
            shim = Path(f"/proc/self/fd/{process}")
            if (shim / "cwd" / NOTES_FILE).lstat().st_uid != 0:  # root's shell, for example, in a user's folder
                continue
            facts = BundleNotes.of(json.loads((shim / "cwd" / NOTES_FILE).read_bytes())).facts
            if facts.engine != "docker" or not facts.labels or facts.image_labels is None:
                continue
            folder = shim / "root" / os.path.relpath(facts.folder, "/")
            if folder.is_dir() and saved_labels.load(folder) is None:
                saved_labels.save(folder, facts.image_labels)
