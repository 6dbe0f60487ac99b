"""What settings mean, wherever they stand: each is read by its meaning, into its usual form."""

from __future__ import annotations

import grp
import ipaddress
import pwd
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from appswitch.cli.options import either
from appswitch.cluster import ring, serf, token, underlay
from appswitch.control.errors import SwitchError
from appswitch.dns.resolv_conf import parse_server
from appswitch.model.identity import Refusal
from appswitch.model.virtual_ip import DEFAULT_RANGE, check_range
from appswitch.switch.membership import host_name
from appswitch.text import listen_address
from appswitch.text.number import span, whole

_PORTS = (1, 65535)
_GID_MOST = 2**32 - 2
_OWNER_WRITES = 0o200
_MODE = re.compile("(0o)?0*([0-7]{1,3})")
_PATTERN = re.compile(r"[a-z0-9_.*?\[\]!-]+")


class Meaning(NamedTuple):
    """`takes`: what, in words; `secret`: is this text one?

    `read` gives a text in its usual form, None when it is not what is taken, or a ValueError that says more.
    """

    takes: str
    read: Callable[[str], str | None]
    secret: Callable[[str], bool] = lambda _: False


def number(least: int, most: int) -> Meaning:
    """A whole number between these."""

    def read(text: str) -> str | None:
        found = whole(text, least, most)
        return None if found is None else str(found)

    return Meaning(f"a number from {least} to {most}", read)


def one_of(choices: Sequence[str]) -> Meaning:
    """One of these words."""
    return Meaning(either(choices), lambda text: text.lower() if text.lower() in choices else None)


def group_id(text: str) -> int | None:
    """The group of this name or number; None when there is none."""
    try:
        return grp.getgrnam(text).gr_gid
    except (KeyError, ValueError):  # ValueError: no such text can be a name
        return whole(text, 0, _GID_MOST)


def _range(text: str) -> str:
    try:
        return str(check_range(text or DEFAULT_RANGE))
    except Refusal as refusal:
        raise ValueError(str(refusal)) from None


def _mode(text: str) -> str | None:
    """A mode that keeps the owner out is none that anybody means: 432 is 0660 whose octal form got lost on the way."""
    found = _MODE.fullmatch(text)
    mode = int(found[2], 8) if found else 0
    return f"{mode:04o}" if mode & _OWNER_WRITES else None


def _group(text: str) -> str:
    if group_id(text) is None:
        raise ValueError(f"unknown group {text!r}: give one that `getent group` shows")
    return text


def _host_name(text: str) -> str:
    try:
        return host_name(text)
    except SwitchError as error:
        raise ValueError(str(error)) from None


def _ports(text: str) -> str | None:
    found = span(text, *_PORTS)
    return f"{found[0]}-{found[1]}" if found else None


def _server(text: str) -> str | None:
    """The address of a DNS server, and none of those that the C library makes of any number: 9 is 0.0.0.9 to it."""
    try:
        _, (address, port, *_) = parse_server(text)
    except ValueError:
        return None
    return text if port and (":" in address or address in text) else None


def _address(text: str) -> str | None:
    return text if underlay.is_address(text) and underlay.can_be_reached(text) else None


def _agent(text: str) -> str | None:
    """The address of a Serf agent."""
    try:
        serf.resolve(serf.PLAIN, None, text, None)
    except serf.SerfRefused:
        return None
    return text


def _is_key(text: str) -> bool:
    return text.lower() not in (serf.PLAIN, serf.OFF)


def _serf(text: str) -> str:
    if not _is_key(text):
        return text.lower()
    try:
        ring.parse(text)
    except ring.KeyRefused as error:
        raise ValueError(f"give the key of the agents' -encrypt, {serf.PLAIN} or {serf.OFF}; {error}") from None
    return text


def _token(text: str) -> str:
    token.decode(text)
    return text


def _interface(text: str) -> str | None:
    return text if text and len(text.split()) == 1 else None


def _names(text: str) -> str | None:
    """Names are kept in lower case, and a pattern matches those."""
    return text.lower() if _PATTERN.fullmatch(text.lower()) else None


def _way_in(text: str) -> str | None:
    return str(ipaddress.ip_address(text)) if underlay.is_address(text) else _interface(text)


def _publisher(text: str) -> str | None:
    """As UID:PATTERN: hosts know each other's users by number."""
    user, colon, pattern = text.partition(":")
    uid, names = whole(user, 0, _GID_MOST), _names(pattern) if colon else "*"
    try:
        return names and f"{pwd.getpwnam(user).pw_uid if uid is None else uid}:{names}"
    except (KeyError, ValueError):
        raise ValueError(f"this host has no user {user!r}: give the number that it has where it publishes") from None


def _network(text: str) -> str | None:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError:
        return None


#: A flag without a value is "".
_ANSWERS = dict.fromkeys(("", "true", "yes", "on", "1"), "true") | dict.fromkeys(("false", "no", "off", "0"), "false")
YES_OR_NO = Meaning("true or false", lambda text: _ANSWERS.get(text.lower()))
_PORT = number(*_PORTS)
#: By their names; those with choices need none here.
MEANINGS = {
    "range": Meaning(f"an IPv4 range such as {DEFAULT_RANGE}", _range),
    "per-user": number(1, 1_000_000),
    "workers": number(1, 64),
    "socket-mode": Meaning("an octal mode that lets the owner write, such as 0660", _mode),
    "socket-group": Meaning("a group's name or number", _group),
    "share": Meaning("a pattern of programs' names such as 'db-*'", _names),
    "resolver": Meaning("a DNS server's address such as 192.0.2.1 or 192.0.2.1:53", _server),
    "egress-gateway": YES_OR_NO,
    "secure": YES_OR_NO,
    "gateway": Meaning("an interface or one of this host's addresses", _way_in),
    "gateway-allow": Meaning("a user, or a user and a pattern of names such as 'www:shop-*'", _publisher),
    "gateway-connections": number(1, 1_000_000),
    "proxy-protocol": Meaning("an address, or a network such as 192.0.2.0/24", _network),
    "metrics": Meaning("a port or an IP address with a port, such as 9742 or 0.0.0.0:9742", listen_address.usual),
    "node-interface": Meaning("an interface or one of this host's addresses", _interface),
    "advertise": Meaning("an IPv4 or IPv6 address at which other hosts reach this one", _address),
    "port-range": Meaning("two ports such as 40000-41000", _ports),
    "node-name": Meaning("a name for this host", _host_name),
    "gossip-port": _PORT,
    "serf": Meaning(f"{serf.PLAIN}, {serf.OFF} or a key", _serf, _is_key),
    "serf-port": _PORT,
    "serf-join": Meaning(f"an agent's address and port, such as 10.0.0.5:{serf.PORT}", _agent),
    "join": Meaning("a token", _token, lambda _: True),
}
