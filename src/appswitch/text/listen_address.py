"""Where a server of the switch's own listens, as people write it."""

from __future__ import annotations

import ipaddress

from appswitch.text.number import whole

LOOPBACK = "127.0.0.1"


def parse(text: str) -> tuple[str, int] | None:
    """Address and port of `PORT`, `ADDR:PORT` or `[ADDR]:PORT`, or None. Without an address it is loopback."""
    host, _, digits = text.rpartition(":")
    port = whole(digits, 1, 65535)
    if port is None:
        return None
    if host.lower() in ("", "localhost"):
        return LOOPBACK, port
    try:
        bracketed = host.startswith("[") and host.endswith("]")
        return str(ipaddress.IPv6Address(host[1:-1]) if bracketed else ipaddress.IPv4Address(host)), port
    except ValueError:
        return None


def usual(text: str) -> str | None:
    """The same text in its usual form, or None."""
    if (found := parse(text)) is None:
        return None
    host, port = found
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
