"""Decides which folder has the plain names in Docker, and what a folder with a prefix keeps. This module does no I/O.

The *kin* of a folder are the other checkouts of its project: worktrees and clones. A folder *expects* the Compose
projects that its files name. It has *used* a project if Docker's labels name it as the creator.

For example, ~/shop and its clone ~/review both expect the project `shop`, and its volume was created in ~/shop. So
~/shop has the plain names, and ~/review gets a prefix. If ~/review has also run a project `review`, it keeps that.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.features.docker.names import OWNER_LABEL, PROJECT_LABEL


class DockerFolder(NamedTuple):
    """A checkout. `clone` is the same for the worktrees of one repository."""

    root: str
    clone: str
    expected: Collection[str]
    created: float  # in seconds since the epoch
    name: str = ""  # its last component, as Compose would write that in a project's name
    owners: Collection[str] = ()  # under which its copies have had the plain names


class PlainObject(NamedTuple):
    """A container or volume without a prefix. Each text is "" if its labels do not tell."""

    project: str
    owner: str = ""
    root: str = ""  # the existing checkout from which Compose has created the container
    service: str = ""
    is_volume: bool = False
    created: float = float("inf")


class UnclearOwner(SwitchError):
    """Nothing shows whose data a Compose project has."""

    def __init__(self, project: str, reason: str) -> None:
        super().__init__(
            f"Docker's Compose project {project} {reason}, so this copy could destroy another folder's data. For empty "
            "containers and volumes of its own, give it another name with --as NAME. If the data is this folder's, run "
            "`docker compose up -d --force-recreate` here once, outside the copy"
        )


def has_used(folder: DockerFolder, objects: Collection[PlainObject]) -> bool:
    return any(_is_by(folder, each) for each in objects)


def has_plain_names(own: DockerFolder, kin: Sequence[DockerFolder], objects: Collection[PlainObject]) -> bool:
    """Return whether the main folder of a clone has the plain names. Raises UnclearOwner."""
    rivals = [each for each in kin if each.clone != own.clone]
    ours = [own, *(each for each in kin if each.clone == own.clone)]
    contested = {each.project for each in objects} & _projects(ours, objects) & _projects(rivals, objects) - {""}
    answers = {project: _is_ours(project, ours, rivals, objects) for project in sorted(contested)}
    for project, answer in answers.items():
        if answer is None or len(set(answers.values())) > 1:
            raise UnclearOwner(project, f"may also be that of {rivals[0].root}")
    if answers:
        return all(answers.values())

    for project in sorted(own.expected):
        members = [each for each in objects if each.project == project]
        is_named = any(each.root for each in members) or any(has_used(folder, members) for folder in ours)
        if not is_named and _precede(members, ours):
            raise UnclearOwner(project, "has volumes that are older than this folder")

    def rank(folder: DockerFolder) -> tuple[bool, bool, float]:
        return has_used(folder, objects), bool(folder.owners), -folder.created

    return all(rank(own) >= rank(each) for each in rivals if each.owners or has_used(each, objects))


def kept_labels(own: DockerFolder, kin: Sequence[DockerFolder], objects: Collection[PlainObject]) -> tuple[str, ...]:
    """Return the labels, as KEY=VALUE, of the objects that are surely a folder's own although it gets a prefix."""
    projects = {each.project for each in objects if each.project and _is_only_of(own, kin, each.project, objects)}
    foreign = {each.owner for each in objects if each.project and each.project not in projects}
    owners = {each.owner for each in objects if each.owner in own.owners} - foreign
    return (
        *(f"{PROJECT_LABEL}={project}" for project in sorted(projects)),
        *(f"{OWNER_LABEL}={owner}" for owner in sorted(owners)),
    )


def _is_by(folder: DockerFolder, item: PlainObject) -> bool:
    return item.owner in folder.owners or item.root == folder.root


def _projects(folders: Sequence[DockerFolder], objects: Collection[PlainObject]) -> set[str]:
    """Return the projects that these folders expect or have used."""
    used = {each.project for each in objects for folder in folders if _is_by(folder, each)}
    return used.union(*(folder.expected for folder in folders))


def _is_ours(
    project: str, ours: Sequence[DockerFolder], rivals: Sequence[DockerFolder], objects: Collection[PlainObject]
) -> bool | None:
    """Return whose data a project has that both sides would use, or None if that is unclear.

    A folder that starts a shared project recreates its containers, so their labels are the weakest evidence.
    """
    members = [each for each in objects if each.project == project]
    volumes = [each for each in members if each.is_volume]
    for is_ours, is_theirs in (
        (any(has_used(folder, volumes) for folder in ours), any(has_used(folder, volumes) for folder in rivals)),
        (_precede(volumes, rivals), _precede(volumes, ours)),
        (any(has_used(folder, members) for folder in ours), any(has_used(folder, members) for folder in rivals)),
    ):
        if is_ours != is_theirs:
            return is_ours
    return None


def _precede(objects: Collection[PlainObject], folders: Sequence[DockerFolder]) -> bool:
    """Return whether one of the objects is a volume that is older than all these folders."""
    return any(each.is_volume and all(each.created < folder.created for folder in folders) for each in objects)


def _is_only_of(own: DockerFolder, kin: Sequence[DockerFolder], project: str, objects: Collection[PlainObject]) -> bool:
    """Return whether a project belongs to this folder alone.

    Its containers do not prove that, because a folder that shares a project creates them again.
    """
    members = [each for each in objects if each.project == project]
    if project in _projects(kin, objects) or any(
        (each.root or each.owner) and not _is_by(own, each) for each in members
    ):
        return False
    is_new = all(each.created >= own.created for each in members)
    if not has_used(own, members):
        return project in own.expected and is_new
    services = {each.service for each in members} - {""}
    kin_has_its_own = any(each.service in services and _is_by(folder, each) for each in objects for folder in kin)
    return project in own.expected or (is_new and (kin_has_its_own or own.name in project))
