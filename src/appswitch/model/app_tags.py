"""Tags that make a program a part of an application (docs/apps.md), and what `strict` lets it reach. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

Tags = tuple[tuple[str, str], ...]

#: `shop/api`. It counts only if it begins with the program's own name.
PART = "app.part"
#: What a part of a strict application may reach: `api` in its own application, `shop/db` or `pay.shop/*` in another.
NEEDS = "app.needs"
#: A digest of the application file's path. Programs of different files never share a virtual IP on one host.
FILE = "app.file"
#: `app up` started the program, so `app down` ends it.
MANAGED = "app.managed"
KEYS = (PART, NEEDS, FILE, MANAGED)

PART_NAME = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)")


def part_of(name: str | None, tags: Tags) -> str | None:
    """`api` for the part `shop/api`; None if the program is not a part."""
    for key, value in tags:
        if key == PART:
            application, _, part = value.partition("/")
            if application == name and PART_NAME.fullmatch(part):
                return part
    return None


def label(name: str | None, tags: Tags) -> str | None:
    """`shop/api` for a part, else the name."""
    part = part_of(name, tags)
    return name if part is None else f"{name}/{part}"


def split(text: str) -> tuple[str, str | None]:
    """`shop` and `api` for `shop/api`; the text itself and None if it is not a part's label."""
    name, _, part = text.partition("/")
    return (name, part) if name and PART_NAME.fullmatch(part) else (text, None)


def aliases(text: str) -> tuple[str, ...]:
    """The words that select a label: `shop` also means `shop/api`."""
    name, part = split(text)
    return (text,) if part is None else (text, name)


def pairs(texts: Iterable[str]) -> Tags:
    """Tags from their `key=value` texts."""
    return tuple((key, value) for key, _, value in (text.partition("=") for text in texts))


def row_label(row: Mapping[str, Any]) -> Any:
    """`label` for a row of a listing. Older switches send no `part`."""
    return f"{row['name']}/{row['part']}" if row.get("part") else row["name"]


def shown_tags(row: Mapping[str, Any]) -> list[str]:
    """A row's tags for a table, without those that make it an application's program."""
    tags: list[str] = row["tags"]
    hidden = KEYS if "part" in row and in_application(row["name"], pairs(tags)) else ()
    return [tag for tag in tags if tag.partition("=")[0] not in hidden]


def files(tags: Tags) -> set[str]:
    return {value for key, value in tags if key == FILE}


def are_rivals(one: Tags, other: Tags) -> bool:
    """Whether two programs belong to different application files."""
    return bool(files(one) and files(other)) and files(one) != files(other)


def in_application(name: str | None, tags: Tags) -> bool:
    """Whether the program is a part, or a command that `app run` started."""
    return part_of(name, tags) is not None or bool(files(tags))


def not_needed(client_name: str | None, client_tags: Tags, server_name: str | None, server_tags: Tags) -> str | None:
    """Why `strict` forbids a connection between two programs; None if it does not. A part always reaches itself."""
    needs = {value if "/" in value else f"{client_name}/{value}" for key, value in client_tags if key == NEEDS}
    if not needs or part_of(client_name, client_tags) is None:
        return None
    client, server = label(client_name, client_tags), label(server_name, server_tags)
    if server == client or (server_name and needs & {server, f"{server_name}/*"}):
        return None
    return f"{client} is strict, and {server or 'that program'} is not in its needs"
