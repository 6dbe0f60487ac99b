"""Parses the listen address that a user gives for one of the switch's own servers."""

import ipaddress

from appswitch.util.text.number import whole

LOOPBACK = "127.0.0.1"


def parse(text: str) -> tuple[str, int] | None:
    """Return the address and port of `PORT`, `ADDR:PORT` or `[ADDR]:PORT`, or None. The default address is loopback."""
    host, _, digits = text.rpartition(":")
    if (port := whole(digits, 1, 65535)) is None:
        return None
    if host.lower() in ("", "localhost"):
        return LOOPBACK, port
    try:
        bracketed = host.startswith("[") and host.endswith("]")
        return str(ipaddress.IPv6Address(host[1:-1]) if bracketed else ipaddress.IPv4Address(host)), port
    except ValueError:
        return None


def canonical(text: str) -> str | None:
    """Return the listen address in its canonical form, or None if it is invalid."""
    if (parsed := parse(text)) is None:
        return None
    host, port = parsed
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
