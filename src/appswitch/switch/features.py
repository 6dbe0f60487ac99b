"""The places at which features attach to a switch. `appswitch.assembly` fills them in."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Features:
    """What a switch runs beyond its core. With the defaults, it is the paper's design alone."""
