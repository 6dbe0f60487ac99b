"""Expands the variables in a part's `hostname`, which give each instance an address of its own. No I/O.

If the result would have more than 63 characters, a digest replaces the host's name.
"""

import hashlib
import re

INSTANCE_VARIABLE, HOST_VARIABLE = "APPSWITCH_INSTANCE", "APPSWITCH_HOST"
INSTANCE, HOST = f"${{{INSTANCE_VARIABLE}}}", f"${{{HOST_VARIABLE}}}"
#: The longest label of a DNS name, which also fits into HOST_NAME_MAX.
_MAX_LENGTH = 63
_DIGEST_LENGTH = 8


def check(hostname: str) -> str:
    """Return `hostname`. Raises ValueError, with a message that follows the key's name, for any other variable."""
    if "$" in hostname.replace(INSTANCE, "").replace(HOST, ""):
        raise ValueError(f"can contain only the variables {INSTANCE} and {HOST}, written with braces")
    return hostname


def host_label(host: str) -> str:
    """Return a host's name as one label of a DNS name, which is the value of APPSWITCH_HOST."""
    return re.sub(r"[^a-z0-9]+", "-", host.lower()).strip("-") or _digest(host)


def expand(hostname: str, instance: int, host: str) -> str:
    """Return the hostname of an instance on `host`. A digest replaces a host's name that would make it too long."""
    numbered = hostname.replace(INSTANCE, str(instance))
    expanded = numbered.replace(HOST, host_label(host))
    return expanded if len(expanded) <= _MAX_LENGTH else numbered.replace(HOST, _digest(host))


def example(hostname: str, instances: int) -> str:
    """Return the hostname of the last instance on some host. If that is short enough, it is so on every host."""
    return hostname.replace(INSTANCE, str(instances)).replace(HOST, _digest(""))


def known_everywhere(hostname: str, instances: int) -> list[str]:
    """Return the hostnames of a part's instances, or none if they depend on the host."""
    return [] if HOST in hostname else [hostname.replace(INSTANCE, str(n)) for n in range(1, instances + 1)]


def _digest(host: str) -> str:
    return "h" + hashlib.sha256(host.encode(errors="backslashreplace")).hexdigest()[: _DIGEST_LENGTH - 1]
