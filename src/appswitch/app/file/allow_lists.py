"""Combines `egress-allow` and `egress-audit` of a part with those of its application. This module does no I/O."""

import textwrap
from typing import NamedTuple

from appswitch.app.file.document import MAX_VALUE

ALLOW, AUDIT = "egress-allow", "egress-audit"


class Outbound(NamedTuple):
    """The two settings, as a file or a part inherits them. `is_locked` means that an including file enforces a list."""

    entries: tuple[str, ...] = ()
    audit: bool = False
    is_locked: bool = False

    def extended(self, options: dict[str, list[str]]) -> Outbound:
        """Add the entries in `options`, whose `egress-audit` takes precedence. Raises ValueError if it may not."""
        audit = options[AUDIT] == ["true"] if AUDIT in options else self.audit
        if audit and self.is_locked:
            raise ValueError(f"{AUDIT} would lift the allow list of the including file: remove it, or move it there")
        return self._replace(entries=(*self.entries, *options.get(ALLOW, ())), audit=audit)

    def for_include(self) -> Outbound:
        return self._replace(is_locked=bool(self.entries) and not self.audit)

    def options(self) -> dict[str, list[str]]:
        """Return the values of the two options of `appswitch run`. A long list is split, to fit into arguments."""
        chunks = [chunk for text in self.entries for chunk in split(text)]
        return {key: values for key, values in ((ALLOW, chunks), (AUDIT, ["true"] * self.audit)) if values}


def split(text: str) -> list[str]:
    """Split a normalized list into pieces that each fit into an argument."""
    return textwrap.wrap(text, MAX_VALUE, break_on_hyphens=False) if len(text) > MAX_VALUE else [text]
