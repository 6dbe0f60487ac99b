"""The focus: which *copy* (one running application) gets a port of the host that several of them want.

Copies are ranked by their start, and `appswitch app focus` moves one to the top. Each port goes to the first copy of a
user that has a claim to it, so applications with different ports do not compete. A *place* is a host address and port.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

from appswitch.model.apps import app_tags
from appswitch.model.apps.url_names import NameOwner, UrlNames
from appswitch.model.identity import Tags
from appswitch.model.options.exposure import PublishedSocket

#: The maximum number of names that are remembered for each user, and of names and places for each copy.
MAX_REMEMBERED = 1024
#: The maximum number of host ports for one program. Their sockets must fit into one message between processes.
MAX_PORTS_PER_PROGRAM = 96

#: Identifies a copy: its user, and the digest of its application file and name.
CopyKey = tuple[int, str]


def key_of(uid: int, tags: Tags) -> CopyKey | None:
    """Return the key of the copy that a program belongs to, or None."""
    digests = app_tags.file_digests(tags)
    return (uid, min(digests)) if digests else None


class PartPort(NamedTuple):
    """A port of the host that has a URL, with its part's name, key and state, as the runner reports them."""

    host_port: int
    name: str
    key: str
    state: str

    @property
    def label(self) -> str:
        return f"{self.name}/{self.key.rpartition('/')[2]}"


@dataclass(slots=True)
class RankedCopy:
    """A running copy. It keeps its `names` and its claims to `places` while its parts restart.

    `runner` identifies the process that restarts them, if there is one. With `forwards`, all of its TCP ports are
    wanted at the host's loopback: `forwarded` has the name of the program behind each, and `taken` says why the others
    are not available. `has_page_notice` is true once its output has said that its page uses plain `localhost`.
    `checkouts` has the roots of the checkouts of its `application`, starting with its own (`folder_routing.py`).
    The switch holds the `part_ports` even while their parts are down, and then names the copy's `folder`.
    """

    uid: int
    file: str
    runner: str = ""
    forwards: bool = False
    names: list[str] = field(default_factory=list)
    places: list[PublishedSocket] = field(default_factory=list)
    forwarded: dict[int, str] = field(default_factory=dict)
    taken: dict[int, str] = field(default_factory=dict)
    has_page_notice: bool = False
    application: str = ""
    checkouts: list[str] = field(default_factory=list)
    part_ports: list[PartPort] = field(default_factory=list)
    folder: str = ""

    @property
    def key(self) -> CopyKey:
        return self.uid, self.file

    @property
    def name(self) -> str:
        """The copy's own name. Those of its other virtual hosts end with it."""
        return min(self.names, key=len, default="")

    def remember(self, names: Iterable[str], places: Iterable[PublishedSocket]) -> None:
        self.names = _latest(self.names, names)
        self.places = _latest(self.places, places)

    def give_up(self, host_ports: Container[int]) -> None:
        """End its claims to these opened ports."""
        self.places = [place for place in self.places if not (place.by_host and place.host_port in host_ports)]


class Rank(NamedTuple):
    """A copy's position, given as the copies after it, and whether it forwards its ports."""

    later: frozenset[CopyKey]
    forwards: bool


@dataclass(slots=True)
class FocusState:
    """The running `copies` in order of rank, and the names in URLs (`url_names.py`).

    `running` has the names that may have a URL, earliest first. `known` has each user's running and stopped names.
    `applications` maps the names of each user's running and stopped copies to the application's own name, such as
    `fix.shop` to `shop`, or to "" if no command has reported that.
    """

    copies: list[RankedCopy] = field(default_factory=list)
    running: list[NameOwner] = field(default_factory=list)
    known: dict[int, list[str]] = field(default_factory=dict)
    applications: dict[int, dict[str, str]] = field(default_factory=dict)

    def find(self, key: CopyKey | None) -> RankedCopy | None:
        return next((copy for copy in self.copies if copy.key == key), None)

    def remember(self, uid: int, names: Iterable[str]) -> None:
        self.known[uid] = _latest(self.known.get(uid, []), names)

    def remember_applications(self, uid: int, applications: Mapping[str, str]) -> None:
        """Record the application of each name, unless it is "" and one is known. Stopped copies are forgotten first."""
        merged = self.applications.setdefault(uid, {})
        merged |= {name: application or merged.get(name, "") for name, application in applications.items()}
        if (excess := len(merged) - MAX_REMEMBERED) > 0:
            in_use = {*applications, *(name for copy in self.copies if copy.uid == uid for name in copy.names)}
            for name in sorted(merged, key=in_use.__contains__)[:excess]:
                del merged[name]

    def set_running(self, owners: Iterable[NameOwner]) -> None:
        """Replace the running names. Those that were running before keep their order, and come first."""
        wanted = dict.fromkeys(owners)
        self.running = list(dict.fromkeys([*(owner for owner in self.running if owner in wanted), *wanted]))

    def url_names(self) -> UrlNames:
        return UrlNames(self.running, self.known)

    def rank_of(self, copy: RankedCopy) -> Rank:
        return Rank(frozenset(other.key for other in self.copies[self.copies.index(copy) + 1 :]), copy.forwards)

    def add(self, copy: RankedCopy, rank: Rank | None) -> None:
        """Add a new copy at the end, or with the rank of the copy that it replaces."""
        later = (index for index, other in enumerate(self.copies) if rank is not None and other.key in rank.later)
        self.copies.insert(next(later, len(self.copies)), copy)
        if rank is not None and not any(other.forwards for other in self.copies if other.uid == copy.uid):
            copy.forwards = rank.forwards

    def choose(self, chosen: RankedCopy, *, forwards: bool) -> None:
        """Move a copy to the top. No other copy of its user forwards its ports from now on."""
        for copy in self.copies:
            if copy.uid == chosen.uid:
                if copy.forwards:  # it claims its declared ports again at the next update
                    copy.places = [place for place in copy.places if not place.by_host]
                copy.forwards, copy.taken = forwards and copy is chosen, {}
        self.copies.sort(key=lambda copy: copy is not chosen)

    def winners(self) -> dict[tuple[int, int], RankedCopy]:
        """Return the copy that plain `localhost` leads to, by user and by opened or forwarded port."""
        claims = ((copy, place) for copy in reversed(self.copies) for place in copy.places if place.by_host)
        return {(copy.uid, place.host_port): copy for copy, place in claims}

    def rival(self, key: CopyKey, places: Iterable[PublishedSocket]) -> RankedCopy | None:
        """Return a copy of the same user that ranks higher than this one, and has a claim to one of these places."""
        places = list(places)
        for copy in self.copies:
            if copy.key == key:
                break
            if copy.uid == key[0] and any(place.overlaps(claim) for place in places for claim in copy.places):
                return copy
        return None

    def is_focused(self, copy: RankedCopy) -> bool:
        """Return whether the copy is its user's first, or has ports and loses none of them to another."""
        first = next(other for other in self.copies if other.uid == copy.uid)
        return copy is first or (bool(copy.places) and self.rival(copy.key, copy.places) is None)

    def document(self) -> dict[str, Any]:
        """Encode the state as JSON values. The next version reads them after an upgrade."""
        copies = [
            asdict(copy)
            | {
                "places": [list(place) for place in copy.places],
                "part_ports": [list(port) for port in copy.part_ports],
                "forwarded": _pairs(copy.forwarded),
                "taken": _pairs(copy.taken),
            }
            for copy in self.copies
        ]
        known = [[uid, list(names)] for uid, names in self.known.items()]
        running = [list(owner) for owner in self.running]
        return {
            "copies": copies,
            "known": known,
            "running": running,
            "applications": [[uid, dict(names)] for uid, names in self.applications.items()],
        }

    @classmethod
    def from_document(cls, document: dict[str, Any] | None) -> FocusState:
        if document is None:
            return cls()
        copies = [
            RankedCopy(
                **{key: copy[key] for key in ("uid", "file", "runner", "forwards")},
                names=list(copy["names"]),
                places=[PublishedSocket(*place) for place in copy["places"]],
                forwarded=dict(copy["forwarded"]),
                taken=dict(copy["taken"]),
                has_page_notice=copy["has_page_notice"],
                application=copy.get("application", ""),  # the previous release stores none of these
                checkouts=list(copy.get("checkouts", ())),
                part_ports=[PartPort(*port) for port in copy.get("part_ports", ())],
                folder=copy.get("folder", ""),
            )
            for copy in document["copies"]
        ]
        known = {uid: list(names) for uid, names in document["known"]}
        running = [NameOwner(*owner) for owner in document["running"]]
        applications = {uid: dict(names) for uid, names in document["applications"]}
        return cls(copies, running, known, applications)


def _latest(old: list[Any], new: Iterable[Any]) -> list[Any]:
    """Add new items to a list without duplicates, and drop the oldest beyond the limit."""
    return list(dict.fromkeys([*old, *new]))[-MAX_REMEMBERED:]


def _pairs(mapping: dict[int, str]) -> list[list[object]]:
    return [[key, value] for key, value in sorted(mapping.items())]
