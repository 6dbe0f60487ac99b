"""The URLs of opened ports: a program called `fix.shop` is served at http://fix-shop.localhost.

A URL has one label without underscores before `.localhost`, because Rails, Next.js and Django accept no other.

If two names give one label, the name that equals it has it, or else the earlier one. The name of a stopped program or
copy is never taken for a subdomain, so `fix.shop.localhost` does not fall to `shop`. For that, the switch remembers
1024 names of each user.

The label is shortened to 63 characters. A program that has lost its label to another is reached by its full name, as in
the URL that `appswitch services` shows.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Container, Mapping, Sequence

SUFFIX = ".localhost"
#: The maximum length of a DNS label (RFC 1035), and the length of the digest that ends a shortened one.
_MAX_LABEL, _DIGEST_LENGTH = 63, 8


def url_label(name: str) -> str:
    """Return the DNS label for a program's name. A long name is shortened, and ends with a digest."""
    label = re.sub(r"-*[._][._-]*", "-", name).strip("-")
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


def assign_labels(names: Sequence[str], previous: Mapping[str, str]) -> dict[str, str]:
    """Map each label to one of the running `names`: the one that equals it, its previous owner, or the first."""
    labels: dict[str, str] = {}
    for name in names:
        label = url_label(name)
        if name == label or label not in labels or (previous.get(label) == name and labels[label] != label):
            labels[label] = name
    return labels


def assigned_host(name: str, labels: Mapping[str, str]) -> str:
    """Return the host that leads to a program. It is the full name if another program has the label."""
    return url_host(name) if labels.get(url_label(name), name) == name else name + SUFFIX


def name_for(host: str, opened: Container[str], labels: Mapping[str, str], reserved: Container[str]) -> str | None:
    """Return the name that a Host header selects, or None.

    A host selects one of the `opened` names in full, or any name by its label, or else whatever its parent domain
    selects. A host whose label is `reserved` is the name of a program, perhaps a stopped one, and never a subdomain.
    """
    name = host.removesuffix(SUFFIX) if host.endswith(SUFFIX) else ""
    while name:
        if name in opened:
            return name
        if name in labels or url_label(name) in reserved:
            return labels.get(name)
        name = name.partition(".")[2]
    return None
