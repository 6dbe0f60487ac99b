"""Parses `--link ALIAS=NAME`, which makes ALIAS resolve like NAME for one program."""

import re
from collections.abc import Container, Mapping, Sequence

from appswitch.model.address import pack
from appswitch.model.domains import MAX_NAME_LENGTH
from appswitch.model.identity import DOMAIN, Refusal, check_name

MAX_LINKS = 1000
#: The limit for all links together. A program's options must fit into one message between the switch's processes.
MAX_CHARACTERS = 32_000


def parse(texts: Sequence[str]) -> dict[str, str]:
    """Return the name that each alias stands for. Raises Refusal if a link is invalid or there are too many."""
    if len(texts) > MAX_LINKS:
        raise Refusal(f"--link: give at most {MAX_LINKS}, each as ALIAS=NAME")
    if sum(map(len, texts)) > MAX_CHARACTERS:
        raise Refusal(f"--link: all links together exceed {MAX_CHARACTERS} characters: give fewer, or shorter names")
    links: dict[str, str] = {}
    for text in texts:
        alias, equals, name = text.partition("=")
        if not equals:
            raise Refusal(f"--link takes ALIAS=NAME, not {text[:80]!r}")
        try:
            alias = check_name(alias)
            _refuse_address(alias, name)
            name = check_name(name)
        except Refusal as refusal:
            raise Refusal(f"--link: {refusal}") from None
        if links.setdefault(alias, name) != name:
            raise Refusal(f"--link leads {alias} to both {links[alias]} and {name}: give each alias once")
    return links


def _refuse_address(alias: str, text: str) -> None:
    """Raise Refusal if a link leads to an address, with or without a port."""
    host, _, port = text.rpartition(":")
    for address, shown_port in ((text, "PORT"), (host, port if port.isdecimal() else "PORT")):
        address = address.strip("[]")
        try:
            pack(address)
        except ValueError:
            continue
        server = f"[{address}]" if ":" in address else address
        raise Refusal(
            f"{address} is an address, but an alias stands for a name: to give that server a name, run "
            f"`appswitch forward --name {alias} {server}:{shown_port}`"
        )


def outside_aliases(texts: Sequence[str], *, is_part: bool) -> tuple[str, ...]:
    """Return the aliases of valid links whose name may be an outside one: it has a dot, and is not below our domain.

    An application links to its own names, such as `db.shop`, which must never lead outside. So in a part's links only a
    name with a trailing dot counts. No link leads on through another alias.
    """
    written = {check_name(alias): name.lower() for alias, _, name in (text.partition("=") for text in texts)}
    return tuple(
        alias
        for alias, name in written.items()
        if (name.endswith(".") if is_part else "." in name)
        and not name.rstrip(".").endswith(f".{DOMAIN}")
        and check_name(name) not in written
    )


def for_part(text: str, own_hosts: Container[str]) -> str:
    """Return a link of an application's file with the trailing dot that `outside_aliases` needs, if that applies."""
    name = text.partition("=")[2].lower()
    is_domain_name = re.search(r"\.[a-z][\w-]*$", name) is not None and not name.endswith(f".{DOMAIN}")
    return f"{text}." if is_domain_name and name not in own_hosts else text


def as_texts(links: Mapping[str, str], outside: Container[str]) -> list[str]:
    """Return the values of `--link` that give a program, other than a part, these links and outside aliases."""

    def written(alias: str, name: str) -> str:
        if "." in name:
            return name if alias in outside else f"{name}.{DOMAIN}"
        return f"{name}." if alias in outside else name

    return [f"{alias}={written(alias, name)}" for alias, name in links.items()]


def outside_name(asked: str, aliases: Mapping[str, str]) -> str | None:
    """Return the name to look up in place of an alias, or of an SRV name below it. Return None for any other name."""
    asked = asked.removesuffix(f".{DOMAIN}")
    prefix = service[0] if (service := re.match(r"_[\w-]+\._(tcp|udp)\.", asked)) else ""
    name = aliases.get(asked.removeprefix(prefix))
    return prefix + name if name is not None and len(prefix + name) <= MAX_NAME_LENGTH else None


def target(alias: str, name: str, other_names: Container[str]) -> str:
    """Return what an alias of `name` resolves as, given all names and hostnames of that virtual IP.

    An application links a part's hostname `box` to the part's name, so that it resolves before the part has started.
    Once it runs, the alias means that hostname, which is `box.fix.shop` in a copy named `fix.shop`.
    """
    labels = name.split(".")
    candidates = (".".join([alias, *labels[start:]]) for start in range(len(labels) + 1))
    return next((candidate for candidate in candidates if candidate in other_names), name)
