"""Finds the ports of the machine that lead to the main folder, or to another copy than a separate one."""

import os
from collections.abc import Sequence
from glob import escape, glob

from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListServices
from appswitch.features.docker import ports, usage
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.link import CopyInSwitch
from appswitch.features.docker.names import CONTAINERS, FOLDER_LABEL, PROJECT_LABEL, Names, labels_of
from appswitch.features.docker.ports import Place
from appswitch.features.docker.settings import DockerSettings, Document
from appswitch.linux.process import procfs


def places_of_parts(application: CopyInSwitch) -> set[Place]:
    """Return the ports at which the parts of other copies are exposed. Raises SwitchError."""
    services = client.request(RunDir(application.run_dir), ListServices())["result"]
    others = (row for row in services if row["part"] and row["name"] != application.name)
    endpoints = (text for row in others for text in row["published"] if "://" not in text)
    return {Place("", port) for text in endpoints for port in ports.range_of(text.rpartition(":")[2])}


def places_of_containers(engine: DockerEngine, settings: DockerSettings, rows: Sequence[Document]) -> set[Place]:
    """Return the ports that the containers of other copies have, given a listing of the engine's. Raises DockerError.

    A plain terminal's container has no owner. It counts if a copy has used it, or if Compose has created it for the
    same repository, or for a project that this copy has too.
    """
    names, used, repository = Names.of(settings), _used_by_any_copy(settings), _repository_of(settings.root)
    own = [row for row in rows if names.owner_of(row) == names.owner]
    projects = {names.shown(project) for row in own if (project := labels_of(row).get(PROJECT_LABEL))}

    def is_of_other(row: Document) -> bool:
        if owner := names.owner_of(row):
            return owner != names.owner
        folder = labels_of(row).get(FOLDER_LABEL, "")
        is_related = os.path.isabs(folder) and _repository_of(folder) == repository
        return is_related or row["Id"] in used or labels_of(row).get(PROJECT_LABEL) in projects

    found: set[Place] = set()
    for row in filter(is_of_other, rows):
        found.update(Place("", each.get("PublicPort", 0), each["Type"]) for each in row.get("Ports") or ())
        # A listing lacks the ports of a container that is starting, while an inspection waits for them.
        is_incomplete = row["State"] != "running" or row["HostConfig"]["NetworkMode"] == ports.HOST_NETWORK
        if is_incomplete and (container := engine.inspect(CONTAINERS, row["Id"])) and container["State"]["Running"]:
            found.update(ports.machine_places(container))
    return found


def _used_by_any_copy(settings: DockerSettings) -> set[str]:
    folder, suffix = os.path.dirname(settings.usage_file), os.path.splitext(settings.usage_file)[1]
    owners = (os.path.basename(path).removesuffix(suffix) for path in glob(f"{escape(folder)}/*{suffix}"))
    return {key for owner in owners for key in usage.read(settings._replace(owner=owner)).used}


def _repository_of(folder: str) -> str:
    """Return the git directory that all worktrees of a folder's repository share, or the folder if it has none."""
    top = folder = os.path.realpath(folder)
    while not os.path.exists(path := f"{top}/.git"):
        if top == "/":
            return folder
        top = os.path.dirname(top)
    linked = procfs.read_text(path).removeprefix("gitdir:").strip()
    own = os.path.join(top, linked or ".git")
    return os.path.realpath(os.path.join(own, procfs.read_text(f"{own}/commondir").strip()))
