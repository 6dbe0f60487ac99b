"""Parses the settings with which a host also joins a HashiCorp Serf cluster (--serf, --serf-port, --serf-join)."""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from appswitch.cluster.ring import KeyRefused, parse
from appswitch.cluster.underlay import can_be_reached, is_address
from appswitch.util.text.number import whole

PORT = 7946  # Serf's default
#: The values of --serf other than a key: no encryption, and no Serf.
PLAIN, OFF = "plain", "off"

#: An address with an optional port. An IPv6 address with a port is in brackets.
_SEED = re.compile(r"\[(?P<ipv6>[^]]+)\](:(?P<port6>\d+))?|(?P<ipv4>[^:]+)(:(?P<port4>\d+))?|(?P<bare>[^\[\]]+)")

Address = tuple[str, int]


class SerfRefused(ValueError):
    """A Serf setting is invalid. The message is for the user, and never includes a key."""


@dataclass(frozen=True, slots=True)
class SerfSettings:
    """A host's Serf settings. `given` is the configured key, which is empty for an unencrypted cluster.

    `keys` starts as that key and follows `serf keys`; the first one encrypts. `seeds` are the agents to join.
    """

    given: bytes = field(repr=False)
    keys: tuple[bytes, ...] = field(repr=False)
    port: int = PORT
    seeds: tuple[Address, ...] = ()

    def document(self) -> dict[str, Any]:
        """Return the form in which the settings are stored and sent to other processes."""
        keys = [key.hex() for key in self.keys]
        return {"given": self.given.hex(), "keys": keys, "port": self.port, "seeds": self.seeds}

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> SerfSettings:
        """Parse a `document`. Raises KeyError, TypeError or ValueError if it is invalid."""
        return cls(
            bytes.fromhex(document["given"]),
            tuple(bytes.fromhex(key) for key in document["keys"]),
            int(document["port"]),
            tuple((str(address), int(port)) for address, port in document["seeds"]),
        )


def resolve(
    key_option: str | None, port: str | None, seeds: str | None, saved: SerfSettings | None
) -> SerfSettings | None:
    """Apply the options that are not None to the saved settings. Return None if Serf is off. Raises SerfRefused."""
    settings = saved
    if key_option == OFF:
        return None
    if key_option is not None:
        given = _key(key_option)
        keys = (given,) if given else ()
        if settings is None:
            settings = SerfSettings(given, keys)
        elif settings.given != given:
            settings = replace(settings, given=given, keys=keys)
    if settings is None:
        if port is not None or seeds is not None:
            raise SerfRefused("--serf-port and --serf-join need --serf: the key of the agents' -encrypt, or plain")
        return None
    if port is not None:
        if (number := whole(port, 1, 65535)) is None:
            raise SerfRefused(f"--serf-port takes a number from 1 to 65535, not {port!r}")
        settings = replace(settings, port=number)
    if seeds is not None:
        settings = replace(settings, seeds=tuple(dict.fromkeys(_address(seed) for seed in seeds.split(","))))
    return settings


def _key(text: str) -> bytes:
    if text == PLAIN:
        return b""
    try:
        return parse(text)
    except KeyRefused as error:
        raise SerfRefused(f"--serf takes {PLAIN}, {OFF} or the key of the agents' -encrypt: {error}") from None


def _address(text: str) -> Address:
    parts = _SEED.fullmatch(text.strip())
    host = parts and (parts["ipv6"] or parts["ipv4"] or parts["bare"])
    port = parts and (parts["port6"] or parts["port4"])
    number = whole(port or str(PORT), 1, 65535)
    address = str(ipaddress.ip_address(host)) if host and is_address(host) else ""
    if number is None or not address or not can_be_reached(address):
        raise SerfRefused(f"--serf-join takes an agent's address and port, such as 10.0.0.5:{PORT}, not {text!r}")
    return address, number
