"""Decides whose a container, volume or network is, and translates its name. This module does no I/O."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.features.docker.settings import DockerSettings, Document

CONTAINERS, VOLUMES, NETWORKS = KINDS = "containers", "volumes", "networks"
PROJECT_LABEL = "com.docker.compose.project"
FOLDER_LABEL = "com.docker.compose.project.working_dir"
#: Our labels. They do not begin with `appswitch.`, because the container runtime takes those as options.
OWNER_LABEL = "appswitch-app.copy"
PORTS_LABEL = "appswitch-app.ports"  # the bindings that the client asked for, where the engine got others
GATEWAY_LABEL = "appswitch-app.gateway"  # what stands in for `host-gateway` (`gateway_routes.py`)
SOCKET_LABEL = "appswitch-app.socket"  # the path that the client asked for, where the copy's socket is mounted
SUBNETS_LABEL = "appswitch-app.subnets"  # the fixed subnets that the client asked for, where the network has others
OWN_LABELS = (OWNER_LABEL, PORTS_LABEL, GATEWAY_LABEL, SOCKET_LABEL, SUBNETS_LABEL)
#: Begins the name of each doorway (`doorway.py`).
DOORWAY_PREFIX = "appswitch-doorway-"
#: The networks that every engine has, and `default`, which stands for the first.
BUILT_IN_NETWORKS = ("bridge", "host", "none", "default")

_MAIN = "main."
#: Stands for the owner of what another copy has kept.
_ANOTHER_COPY = "another"
_SEPARATOR = "--"
_ANY_PREFIX = re.compile(rf"[a-z0-9-]+-[0-9a-f]{{12}}({_SEPARATOR}|\.)")
#: The most bytes that DNS allows between two dots.
_MAX_DNS_LABEL = 63


def main_owner(digest: str) -> str:
    return _MAIN + digest


def separate_owner(label: str, digest: str) -> str:
    """Return the owner for a separate copy. `label` lets people recognize it, and `digest` has 12 hex digits."""
    return f"{re.sub(r'[^a-z0-9]+', '-', label.lower())[:24].strip('-') or 'copy'}-{digest}"


def labels_of(document: Document) -> Mapping[str, str]:
    """Return the labels of an object, as a listing or an inspection describes it."""
    return (document.get("Config") or document).get("Labels") or {}


def is_main(owner: str) -> bool:
    return owner.startswith(_MAIN)


def name_of(document: Document) -> str:
    """Return the name of an object. A container's further names, such as `/web/db`, are those of links."""
    names: list[str] = document.get("Names") or [document.get("Name", "")]
    return min(names, key=lambda name: name.count("/")).removeprefix("/")


class Names(NamedTuple):
    """The names and objects of the copy `owner`. The engine has the *real* names, and clients see the *shown* ones."""

    owner: str
    kept: Sequence[str] = ()  # both as in `DockerSettings`
    kept_by_others: Sequence[str] = ()

    @classmethod
    def of(cls, settings: DockerSettings) -> Names:
        return cls(settings.owner, settings.kept, settings.kept_by_others)

    @property
    def is_separate(self) -> bool:
        return not is_main(self.owner)

    @property
    def selectors(self) -> list[str]:
        """The labels as KEY=VALUE, one of which each object of this copy has."""
        return [f"{OWNER_LABEL}={self.owner}", *self.kept]

    def owner_of(self, document: Document) -> str:
        """Return the copy that has created or kept an object, or "" if it is the machine's."""
        return self.owner_by(labels_of(document))

    def owner_by(self, labels: Mapping[str, str]) -> str:
        """Like `owner_of`, for the labels of an object or the attributes of its event."""
        owner = labels.get(OWNER_LABEL, "")
        if owner and not is_main(owner):
            return owner
        present = {f"{key}={labels.get(key)}" for key in (OWNER_LABEL, PROJECT_LABEL)}
        if present.intersection(self.kept):
            return self.owner
        return _ANOTHER_COPY if present.intersection(self.kept_by_others) else owner

    def real_project(self, project: str) -> str:
        """Return the engine's name of a Compose project."""
        return project if f"{PROJECT_LABEL}={project}" in self.kept else self.real(project)

    @property
    def prefix(self) -> str:
        return self.owner + _SEPARATOR if self.is_separate else ""

    def real(self, name: str) -> str:
        return self.prefix + name.removeprefix("/") if name else ""

    def real_in_dns(self, name: str) -> str:
        """Like `real`, for a container or a network. If DNS could not carry that name, a dot follows the owner."""
        real = self.real(name)
        is_too_long = self.is_separate and len(real.partition(".")[0]) > _MAX_DNS_LABEL
        return f"{self.owner}.{name.removeprefix('/')}" if is_too_long else real

    def real_forms(self, name: str) -> list[str]:
        """Return the names that the engine may have for an object of any kind."""
        return list(dict.fromkeys([self.real(name), self.real_in_dns(name)]))

    def shown(self, name: str) -> str:
        """Remove the prefix from a name, or from each name in a path such as `/web/db`."""
        return re.sub(rf"(^|/){self._prefix_pattern}", r"\1", name) if self.is_separate else name

    def shown_text(self, message: str) -> str:
        """Remove the prefix from the names in one of the engine's messages."""
        return re.sub(self._prefix_pattern, "", message) if self.is_separate else message

    @property
    def _prefix_pattern(self) -> str:
        return rf"{re.escape(self.owner)}(?:{_SEPARATOR}|\.(?=[\w-]))"

    def real_labels(self, labels: Mapping[str, str] | None) -> dict[str, str]:
        """Return the labels for a new object of this copy."""
        real = {**(labels or {}), OWNER_LABEL: self.owner}
        if PROJECT_LABEL in real:
            real[PROJECT_LABEL] = self.real_project(real[PROJECT_LABEL])
        return real

    def shown_labels(self, labels: Mapping[str, str]) -> dict[str, str]:
        shown = {key: value for key, value in labels.items() if key not in OWN_LABELS}
        if PROJECT_LABEL in shown:
            shown[PROJECT_LABEL] = self.shown(shown[PROJECT_LABEL])
        return shown

    def may_use(self, owner: str) -> bool:
        """Return whether a client may name an object of this owner. Main copies share one set of names."""
        return owner == self.owner or (not self.is_separate and (not owner or is_main(owner)))

    def lists(self, owner: str, *, is_selected: bool = False) -> bool:
        """Return whether a listing has an object. It has one of another main copy only if that `is_selected`."""
        return self.may_use(owner) and (is_selected or owner in ("", self.owner))

    def has_name(self, real_name: str) -> bool:
        """Return whether a name is one of this copy's, for events that carry no labels."""
        if self.is_separate:
            return real_name.startswith((self.prefix, f"{self.owner}.", *_project_prefixes(self.kept)))
        return not (_ANY_PREFIX.match(real_name) or real_name.startswith(_project_prefixes(self.kept_by_others)))


def _project_prefixes(selectors: Sequence[str]) -> tuple[str, ...]:
    """Return how Compose begins the names of the volumes and networks of the selected projects."""
    pairs = (selector.partition("=") for selector in selectors)
    return tuple(f"{project}_" for key, _, project in pairs if key == PROJECT_LABEL)
