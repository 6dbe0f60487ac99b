"""A plan: all parts of one copy of an application, with its includes flattened. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.app.file.document import EXTERNAL, LISTEN, ONCE
from appswitch.control.errors import SwitchError
from appswitch.model import app_tags
from appswitch.text.similar import similar_names

MANAGED_OPTION = f"--tag={app_tags.MANAGED}=true"
#: Variables that every part gets.
APP_VARIABLE, PART_VARIABLE, INSTANCE_VARIABLE = "APPSWITCH_APP", "APPSWITCH_PART", "APPSWITCH_INSTANCE"


class Part(NamedTuple):
    """`key`: what commands call it, such as `api` or `pay/api`. `host`: the name of its virtual host.

    `options` and `links` are for `appswitch run`. `needs`: keys. `ports`: it is ready when it listens on one of them;
    on any port if there are none. `opens`: ports of the host. `is_needed`: by another part.
    """

    key: str
    kind: str
    host: str
    command: list[str]
    folder: str
    env: dict[str, str]
    options: list[str]
    links: dict[str, str]
    needs: list[str]
    instances: int
    restart: str
    stop_signal: int
    ready: str
    ports: list[int]
    health: str
    opens: list[int]
    opens_any: bool
    is_needed: bool

    @property
    def label(self) -> str:
        """As the switch's listings show it."""
        return self.host if self.kind == EXTERNAL else f"{self.host}/{self.key.rpartition('/')[2]}"

    @property
    def instance_names(self) -> list[str]:
        return [self.key] if self.instances == 1 else [f"{self.key}.{n}" for n in range(1, self.instances + 1)]

    @property
    def marker(self) -> str | None:
        """A name by which other hosts see that it is ready, if they need it and cannot tell from a listener."""
        is_visible = self.kind == EXTERNAL or (
            self.kind != ONCE and (self.ready == LISTEN or self.health) and self.health != "cmd"
        )
        return f"{self.key.rpartition('/')[2]}.ready.{self.host}" if self.is_needed and not is_visible else None

    def runs_like(self, other: Part) -> bool:
        """Whether a process that was started for one also serves the other.

        Adding a part gives all others a new link, which alone must not restart them.
        """
        fields = ("kind", "command", "folder", "env", "options", "needs")
        same_links = all(other.links.get(alias, name) == name for alias, name in self.links.items())
        return same_links and all(getattr(self, field) == getattr(other, field) for field in fields)

    def arguments(self) -> list[str]:
        return [*self.options, *link_options(self.links)]

    def environment(self, base: Mapping[str, str], instance: int) -> dict[str, str]:
        ours = {APP_VARIABLE: self.host, PART_VARIABLE: self.key, INSTANCE_VARIABLE: str(instance)}
        return {**base, "PWD": self.folder, **self.env, **ours}


class Plan(NamedTuple):
    """`parts`: by key, each after those that it needs. `env` and `options` are for `app run`."""

    name: str
    file: str
    parts: dict[str, Part]
    env: dict[str, str]
    options: list[str]

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> Plan:
        name, file, parts, env, options = fields
        return cls(name, file, {key: Part(*part) for key, part in parts.items()}, env, options)

    @property
    def digest(self) -> str:
        return digest(self.file, self.name)

    @property
    def hosts(self) -> list[str]:
        """The names of its own virtual hosts."""
        return list(dict.fromkeys([self.name, *(part.host for part in self.parts.values() if part.kind != EXTERNAL)]))

    @property
    def graph(self) -> dict[str, list[str]]:
        return {key: part.needs for key, part in self.parts.items()}

    def select(self, words: Sequence[str], *, with_needs: bool = False) -> list[str]:
        """The keys of the parts to start; all if there are no words. Raises SwitchError for an unknown word."""
        keys = select({key: part.label for key, part in self.parts.items()}, words)
        chosen = {*keys, *(needed(self.graph, keys) if with_needs else ())}
        return [key for key, part in self.parts.items() if key in chosen and part.kind != EXTERNAL]


def digest(file: str, name: str) -> str:
    """Identifies a copy on its host: the value of the tag `app.file`."""
    return hashlib.sha256(f"{file}\0{name}".encode(errors="backslashreplace")).hexdigest()[:12]


def identity_options(host: str, copy: str) -> list[str]:
    return [f"--name={host}", f"--tag={app_tags.FILE}={copy}"]


def link_options(links: Mapping[str, str]) -> list[str]:
    return [f"--link={alias}={name}" for alias, name in links.items()]


def url(host: str, port: int) -> str:
    return f"http://{host}.localhost" + ("" if port == 80 else f":{port}")


def needed(graph: Mapping[str, Sequence[str]], keys: Iterable[str]) -> set[str]:
    """Everything that these parts need, directly or not."""
    found: set[str] = set()
    pending = list(keys)
    while pending:
        new = set(graph.get(pending.pop(), ())) - found
        found |= new
        pending += new
    return found


def select(labels: Mapping[str, str], words: Sequence[str]) -> list[str]:
    """`labels`: by key. A word is a key, a label, or an included application. Raises SwitchError if it is unknown."""
    found = set() if words else set(labels)
    for given in words:
        word = given.strip().lower().rstrip("/")
        keys = [key for key, label in labels.items() if word in (key, label) or key.startswith(f"{word}/")]
        if not keys:
            similar = similar_names(word[:80], labels)
            hint = f"did you mean {similar[0]}?" if similar else f"the parts are {', '.join(list(labels)[:30])}"
            raise SwitchError(f"the application has no part {given[:80]!r}: {hint}")
        found.update(keys)
    return [key for key in labels if key in found]
