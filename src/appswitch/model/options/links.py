"""Parses `--link ALIAS=NAME`, which makes ALIAS resolve like NAME for one program."""

from __future__ import annotations

from collections.abc import Container, Sequence

from appswitch.model.identity import Refusal, check_name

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
            alias, name = check_name(alias), check_name(name)
        except Refusal as refusal:
            raise Refusal(f"--link: {refusal}") from None
        if links.setdefault(alias, name) != name:
            raise Refusal(f"--link leads {alias} to both {links[alias]} and {name}: give each alias once")
    return links


def target(alias: str, name: str, other_names: Container[str]) -> str:
    """Return what an alias of `name` resolves as, given all names and hostnames of that virtual IP.

    An application links a part's hostname `box` to the part's name, so that it resolves before the part has started.
    Once it runs, the alias means that hostname, which is `box.fix.shop` in a copy named `fix.shop`.
    """
    labels = name.split(".")
    candidates = (".".join([alias, *labels[start:]]) for start in range(len(labels) + 1))
    return next((candidate for candidate in candidates if candidate in other_names), name)
