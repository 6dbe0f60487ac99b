"""The tags that make a program a *part* (one entry) of an application file (docs/guides/apps.md).

In a `strict` application, a part may reach only the parts that it lists as its needs.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

Tags = tuple[tuple[str, str], ...]

#: The part's label, such as `shop/api`. It is ignored unless it begins with the program's own name.
PART = "app.part"
#: What a part of a strict application may reach: `api` in its own application, `shop/db` or `pay.shop/*` in another.
NEEDS = "app.needs"
#: A digest of the application file's path. Programs of different files never share a virtual IP on one host.
FILE = "app.file"
#: Marks a program that `app up` started, and that `app down` therefore stops.
MANAGED = "app.managed"
#: Marks a program whose opened ports admit only its own user.
PRIVATE = "app.private"
#: Marks a part that must run only once in its cluster.
SINGLETON = "app.singleton"
#: Marks a part that runs without those ports of `open` and `expose` that are in use outside its switch.
OPTIONAL_PORTS = "app.optional-ports"
#: Marks a part with `exclusive-ports = "cluster"`.
EXCLUSIVE_IN_CLUSTER = "app.exclusive-in-cluster"
#: Marks a part with `exclusive-ports = false`. It shares a port with other parts that have this tag.
SHARES_PORTS = "app.shares-ports"
#: The machine's ports that may be those of another copy's containers: `ALL_PORTS`, or numbers joined by dots.
OTHERS_PORTS, ALL_PORTS = "app.others-ports", "all"
KEYS = (
    *(PART, NEEDS, FILE, MANAGED, PRIVATE, SINGLETON),
    *(OPTIONAL_PORTS, EXCLUSIVE_IN_CLUSTER, SHARES_PORTS, OTHERS_PORTS),
)
#: The part name under which listings and policies see a command of `app run`.
COMMAND_PART = "app-run"
#: The process name of a runner, which is the parent of the programs that `app up` starts.
RUNNER = "appswitch-app"

PART_NAME = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)")


def part_of(name: str | None, tags: Tags) -> str | None:
    """Return `api` for the part `shop/api`, or None if the program is not a part."""
    for key, value in tags:
        if key == PART:
            application, _, part = value.partition("/")
            if application == name and PART_NAME.fullmatch(part):
                return part
    return None


def label(name: str | None, tags: Tags) -> str | None:
    """Return a label such as `shop/api` for a part, and the name for any other program."""
    part = part_of(name, tags)
    return name if part is None else f"{name}/{part}"


def singleton_label(tags: Tags) -> str | None:
    """Return the label of a part that is a singleton, or None for any other program."""
    values = dict(tags)
    return values.get(PART) if SINGLETON in values else None


def split(text: str) -> tuple[str, str | None]:
    """Split `shop/api` into `shop` and `api`. Return the text and None if it is not a part's label."""
    name, _, part = text.partition("/")
    return (name, part) if name and PART_NAME.fullmatch(part) else (text, None)


def aliases(text: str) -> tuple[str, ...]:
    """Return the names that select a label: `shop/api` is also selected by `shop`."""
    name, part = split(text)
    return (text,) if part is None else (text, name)


def pairs(texts: Iterable[str]) -> Tags:
    return tuple((key, value) for key, _, value in (text.partition("=") for text in texts))


def row_label(row: Mapping[str, Any]) -> Any:
    """Return the label of a row of a listing."""
    return f"{row['name']}/{row['part']}" if row.get("part") else row["name"]


def visible_tags(row: Mapping[str, Any]) -> list[str]:
    """Return a row's tags for display, without those that make it part of an application."""
    tags: list[str] = row["tags"]
    hidden = KEYS if "part" in row and in_application(row["name"], pairs(tags)) else ()
    return [tag for tag in tags if tag.partition("=")[0] not in hidden]


def file_digests(tags: Tags) -> set[str]:
    return {value for key, value in tags if key == FILE}


def may_be_another_copys(tags: Tags, port: int | None) -> bool:
    """Return whether a port of the machine, or for None any, may lead a program to the container of another copy."""
    listed = dict(tags).get(OTHERS_PORTS, "")
    return bool(listed) and (port is None or listed == ALL_PORTS or str(port) in listed.split("."))


def from_different_files(one: Tags, other: Tags) -> bool:
    return bool(file_digests(one) and file_digests(other)) and file_digests(one) != file_digests(other)


def in_application(name: str | None, tags: Tags) -> bool:
    """Return whether the program is a part, or a command that `app run` started."""
    return part_of(name, tags) is not None or bool(file_digests(tags))


def strict_denial(client_name: str | None, client_tags: Tags, server_name: str | None, server_tags: Tags) -> str | None:
    """Return why `strict` forbids a connection, or None if it does not. A part can always reach itself."""
    needs = {value if "/" in value else f"{client_name}/{value}" for key, value in client_tags if key == NEEDS}
    if not needs or part_of(client_name, client_tags) is None:
        return None
    client, server = label(client_name, client_tags), label(server_name, server_tags)
    if server == client or (server_name and needs & {server, f"{server_name}/*"}):
        return None
    return f"{client} is strict, and {server or 'that program'} is not in its needs or calls"
