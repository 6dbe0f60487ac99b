"""The URLs of opened ports: a program called `fix.shop` is served at http://fix-shop.localhost.

A URL has one label without underscores before `.localhost`, because Rails, Next.js and Django accept no other.

That *label* has at most 63 characters, so a longer one is shortened. Three rules say where a host leads:

1. Two names can give one label, as `fix.shop` and `fix-shop` do. The label then belongs to the user of the earlier
   name. Among that user's names, the name that equals the label has it, or else the earliest. A program that has lost
   its label is reached by its full name, as in `fix.shop.localhost`, which is the URL that `appswitch services` shows.
2. A host that is no program's leads to its parent domain, so `admin.shop.localhost` leads to `shop`. But the name of a
   stopped program or copy is not taken for a subdomain: while `fix.shop` is stopped, `fix.shop.localhost` leads
   nowhere. For that, the switch remembers 1024 names of each user.
3. A user cannot take a subdomain away from an earlier program of another user, with a running name or with a stopped
   one. If one user runs `shop`, and another then starts `admin.shop`, only the second user's own clients reach that
   program at `admin.shop.localhost`. All other clients still reach `shop`.
"""

import hashlib
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from functools import cached_property
from typing import NamedTuple

SUFFIX = ".localhost"
#: The maximum length of a DNS label (RFC 1035), and the length of the digest that ends a shortened one.
_MAX_LABEL, _DIGEST_LENGTH = 63, 8


def hyphenated(name: str) -> str:
    """Return a name, or a pattern of names, with hyphens in place of its dots and underscores."""
    return re.sub(r"-*[._][._-]*", "-", name).strip("-")


def url_hosts_in(arguments: Iterable[str]) -> list[str]:
    """Return the hosts below `localhost` that a command line names."""
    return re.findall(r"(?<![a-z0-9_.-])[a-z0-9_.-]+\.localhost\b", " ".join(arguments).lower())


def url_label(name: str) -> str:
    """Return the DNS label for a program's name. A long name is shortened, and ends with a digest."""
    label = hyphenated(name)
    if 0 < len(label) <= _MAX_LABEL:
        return label
    digest = hashlib.sha256(name.encode()).hexdigest()[:_DIGEST_LENGTH]
    return f"{label[: _MAX_LABEL - _DIGEST_LENGTH - 1].rstrip('-')}-{digest}".lstrip("-")


def url_host(name: str) -> str:
    """Return the host of a program's URLs, such as `fix-shop.localhost`."""
    return url_label(name) + SUFFIX


def localhost_url(name: str, port: int) -> str:
    """Return the URL to a port that a program has opened, such as `http://fix-shop.localhost:5173`."""
    return f"http://{url_host(name)}" + ("" if port == 80 else f":{port}")


def with_host(url: str, host: str) -> str:
    """Return a URL with another host."""
    return re.sub(r"(?<=^http://)[^:/]+", host, url)


class NameOwner(NamedTuple):
    """A running name, and a user who runs it."""

    name: str
    uid: int


class UrlNames:
    """Says which name each host below `localhost` leads to.

    `running` has the names that may have a URL, earliest first. `known` has each user's running and stopped names.
    """

    def __init__(self, running: Iterable[NameOwner], known: Mapping[int, Iterable[str]]) -> None:
        self._known = known
        self._rank = {owner: rank for rank, owner in enumerate(dict.fromkeys(running))}
        #: The users who run each name, earliest first.
        self._users: dict[str, list[int]] = {}
        #: The name that has each label.
        self.labels: dict[str, str] = {}
        for name, uid in self._rank:
            self._users.setdefault(name, []).append(uid)
            label = url_label(name)
            if label not in self.labels or (name == label and uid in self._users[self.labels[label]]):
                self.labels[label] = name

    def __contains__(self, name: object) -> bool:
        return name in self._users

    @cached_property
    def _reserved(self) -> dict[str, set[int]]:
        """The users who have or had a name with each label."""
        reserved: dict[str, set[int]] = {}
        for uid, names in self._known.items():
            for name in names:
                reserved.setdefault(url_label(name), set()).add(uid)
        return reserved

    def host_of(self, name: str) -> str:
        """Return the host that leads to a program. It is the full name if another program has the label."""
        return url_host(name) if self.labels.get(url_label(name), name) == name else name + SUFFIX

    def refusal(self, name: str, uid: int) -> str | None:
        """Return why a user cannot open a port under this name, which is that another user has its label, or None."""
        holder = self.labels.get(url_label(name), name)
        if holder == name or uid in self._users[holder]:
            return None
        first_user = self._users[holder][0]
        return f"the URL http://{url_host(name)} belongs to {holder}, a running program of user {first_user}"

    def collision(self, name: str) -> str | None:
        """Return a warning if an earlier name has the same label as this one, or None."""
        label = url_label(name)
        first = next((other for other in self._users if url_label(other) == label), name)
        if first == name or name not in self:
            return None
        holder = self.labels[label]
        if holder != name and name == label:
            return f"http://{url_host(name)} leads other users to {holder}: choose another name for {name}"
        loser = first if holder == name else name
        return (
            f"{first} and {name} have the same URL, so http://{url_host(name)} leads to {holder}, and {loser} is at "
            f"http://{self.host_of(loser)}: choose another name for one of them"
        )

    def name_for(self, host: str, opened: Container[str], user: Callable[[], int | None]) -> str | None:
        """Return the name that a Host header selects, or None.

        A host selects one of the `opened` names in full, or any name by its label, or else whatever its parent domain
        selects. A host with the label of a known name, perhaps a stopped one, is not a subdomain. If that involves
        several users, only the names of the earliest and of the client's `user` count.
        """
        matches = list(self._matches(host, opened))
        if not (running := [NameOwner(name, uid) for name, uid in matches if name is not None]):
            return None
        earliest_user = min(running, key=self._rank.__getitem__).uid
        return next(name for name, uid in matches if uid == earliest_user or uid == user())

    def stopped_name(self, host: str, names: Iterable[str]) -> str | None:
        """Return the stopped name among `names` that a host means, or None if a running name is as close to it."""
        domain = host.removesuffix(SUFFIX) if host.endswith(SUFFIX) else ""
        by_domain = {spelling: name for name in names for spelling in (url_label(name), name)} if domain else {}
        while domain and domain not in self.labels and domain not in self:
            if domain in by_domain:
                return None if by_domain[domain] in self else by_domain[domain]
            domain = domain.partition(".")[2]
        return None

    def _matches(self, host: str, opened: Container[str]) -> Iterator[tuple[str | None, int]]:
        """Yield each name that a host can mean with its user, the closest first. None stands for a reserved label."""
        domain = host.removesuffix(SUFFIX) if host.endswith(SUFFIX) else ""
        while domain:
            if domain in opened:
                yield from ((domain, uid) for uid in self._users.get(domain, ()))
            if (holder := self.labels.get(domain)) is not None:
                yield from ((holder, uid) for uid in self._users[holder])
            yield from ((None, uid) for uid in self._reserved.get(url_label(domain), ()))
            domain = domain.partition(".")[2]
