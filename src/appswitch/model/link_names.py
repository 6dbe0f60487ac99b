"""The links of opened ports: a program called `fix.shop` is served at http://fix-shop.localhost.

A link has one label without underscores before `.localhost`, because Rails, Next.js and Django accept no other.
"""

from __future__ import annotations

import hashlib
import re

SUFFIX = ".localhost"
#: The maximum length of a DNS label (RFC 1035), and the length of the digest that ends a shortened one.
_MAX_LABEL, _DIGEST_LENGTH = 63, 8


def link_label(name: str) -> str:
    """Return the DNS label for a program's name. A long name is shortened, and ends with a digest."""
    label = re.sub(r"-*[._][._-]*", "-", name).strip("-")
    if 0 < len(label) <= _MAX_LABEL:
        return label
    digest = hashlib.sha256(name.encode()).hexdigest()[:_DIGEST_LENGTH]
    return f"{label[: _MAX_LABEL - _DIGEST_LENGTH - 1].rstrip('-')}-{digest}".lstrip("-")


def link_host(name: str) -> str:
    """Return the host of a program's links, such as `fix-shop.localhost`."""
    return link_label(name) + SUFFIX


def link_url(name: str, port: int) -> str:
    """Return the link to a port that a program has opened, such as `http://fix-shop.localhost:5173`."""
    return f"http://{link_host(name)}" + ("" if port == 80 else f":{port}")
