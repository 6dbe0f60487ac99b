"""Parsers for the values of settings. Each one validates a text and reduces it to its canonical form."""

import grp
import ipaddress
import os
import pwd
import re
import stat
from collections.abc import Callable
from typing import NamedTuple

from appswitch.cluster import ring, serf, token, underlay
from appswitch.control.errors import SwitchError
from appswitch.dns.resolv_conf import parse_server
from appswitch.model.options import proxy
from appswitch.model.routing.egress import check_outside_address
from appswitch.model.secure import tunnel
from appswitch.model.virtual_ip import DEFAULT_RANGE, check_range
from appswitch.util.text import duration, listen_address
from appswitch.util.text.command_line import either
from appswitch.util.text.number import span, whole

_MAX_ID = 2**32 - 2
_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), "true") | dict.fromkeys(("false", "no", "off", "0"), "false")


class Parser[T](NamedTuple):
    """A type of value. `expected` describes it in error messages.

    `normalize` returns a text's canonical form. For an invalid text it returns None, or raises ValueError, Refusal
    or SwitchError with a specific reason. `convert` turns a canonical text into the value that the code uses.
    """

    expected: str
    normalize: Callable[[str], str | None]
    convert: Callable[[str], T]
    is_secret: Callable[[str], bool] = lambda _: False
    choices: tuple[str, ...] = ()


def number(minimum: int, maximum: int) -> Parser[int]:
    def normalize(text: str) -> str | None:
        return None if whole(text, minimum, maximum) is None else str(int(text))

    return Parser(f"a number from {minimum} to {maximum}", normalize, int)


def one_of(*choices: str) -> Parser[str]:
    return Parser(either(choices), lambda text: text.lower() if text.lower() in choices else None, str, choices=choices)


def group_id(text: str) -> int | None:
    """Return the ID of the group with this name or number, or None if there is no such group."""
    try:
        return grp.getgrnam(text).gr_gid
    except KeyError, ValueError:  # ValueError: the text cannot be a name
        return whole(text, 0, _MAX_ID)


def host_name(text: str) -> str:
    """Return the text if it can be a host's name in a cluster. Raises SwitchError otherwise."""
    if not re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?", text):
        raise SwitchError(
            f"{text!r} cannot be a host's name: use letters, digits, '-', '_' and '.', at most 63 of them"
        )
    return text


def _group(text: str) -> str:
    if group_id(text) is None:
        raise ValueError(f"unknown group {text!r}: give one that `getent group` shows")
    return text


def _mode(text: str) -> str | None:
    """Reject a mode that locks the owner out, because it is a mistake: 432 is 0660 converted to decimal."""
    match = re.fullmatch("(0o)?0*([0-7]{1,3})", text)
    return match[2].zfill(4) if match and int(match[2], 8) & stat.S_IWUSR else None


def _port_range(text: str) -> str | None:
    ports = span(text, 1, 65535)
    return ports and f"{ports[0]}-{ports[1]}"


def _time_or_off(text: str) -> str | None:
    if text.lower() == "off":
        return "off"
    try:
        return f"{duration.decimal(duration.parse(text, 1, 600))}s"
    except ValueError:
        return None


def _dns_server(text: str) -> str | None:
    """Reject the short forms that the C library accepts, which reads 9 as 0.0.0.9."""
    try:
        _, (address, port, *_) = parse_server(text)
    except ValueError:
        return None
    return text if port and (":" in address or address in text) else None


def _reachable_address(text: str) -> str | None:
    return text if underlay.is_address(text) and underlay.can_be_reached(text) else None


def _interface(text: str) -> str | None:
    return text if len(text.split()) == 1 else None


def _ingress(text: str) -> str | None:
    return str(ipaddress.ip_address(text)) if underlay.is_address(text) else _interface(text)


def _network(text: str) -> str | None:
    try:
        return str(ipaddress.ip_network(text))
    except ValueError:
        return None


def _name_pattern(text: str) -> str | None:
    return text.lower() if re.fullmatch(r"[a-z0-9_.*?\[\]!-]+", text.lower()) else None


def _publisher(text: str) -> str | None:
    """Return UID:PATTERN, because hosts identify each other's users by number."""
    user, colon, pattern = text.partition(":")
    uid, names = whole(user, 0, _MAX_ID), _name_pattern(pattern) if colon else "*"
    try:
        return names and f"{pwd.getpwnam(user).pw_uid if uid is None else uid}:{names}"
    except KeyError, ValueError:
        raise ValueError(f"this host has no user {user!r}: give the number that it has where it publishes") from None


def _serf_agent(text: str) -> str | None:
    try:
        serf.resolve(serf.PLAIN, None, text, None)
    except serf.SerfRefused:
        return None
    return text


def _is_serf_key(text: str) -> bool:
    return text.lower() not in (serf.PLAIN, serf.OFF)


def _serf(text: str) -> str:
    if not _is_serf_key(text):
        return text.lower()
    try:
        ring.parse(text)
    except ring.KeyRefused as error:
        raise ValueError(f"give the key of the agents' -encrypt, {serf.PLAIN} or {serf.OFF}; {error}") from None
    return text


def _proxy(text: str) -> str:
    try:
        server = proxy.parse_option(text)
    except ValueError as error:
        raise ValueError(f"it {error}") from None
    return proxy.NONE if server is None else server.url


def _file(text: str) -> str | None:
    return os.path.abspath(os.path.expanduser(text)) if text and text.isprintable() else None


def _token(text: str) -> str:
    token.decode(text)
    return text


BOOLEAN = Parser("true or false", lambda text: _BOOLEANS.get(text.lower()), lambda text: text == "true")
PORT = number(1, 65535)
PORT_RANGE = Parser("two ports such as 40000-41000", _port_range, lambda text: span(text, 1, 65535))
VIRTUAL_RANGE = Parser(
    f"an IPv4 range such as {DEFAULT_RANGE}",
    lambda text: str(check_range(text or DEFAULT_RANGE)),
    ipaddress.IPv4Network,
)
OUTSIDE_ADDRESS = Parser("an IPv4 address or range", check_outside_address, str)
TUNNEL_RANGE = Parser(
    "an IPv4 range such as 10.200.0.0/16",
    lambda text: str(tunnel.check_range(text)),
    lambda text: ipaddress.IPv4Network(text) if text else None,
)
#: "auto" is converted to 0.
TUNNEL_MTU = Parser(
    f"auto or a number from {tunnel.MIN_MTU} to {tunnel.MAX_MTU}",
    lambda text: "auto" if text.lower() == "auto" else number(tunnel.MIN_MTU, tunnel.MAX_MTU).normalize(text),
    lambda text: int(text) if text.isdigit() else 0,
)
TIME_OR_OFF = Parser("a time from 1s to 10m, or off", _time_or_off, str)
MODE = Parser("an octal mode that lets the owner write, such as 0660", _mode, lambda text: int(text, 8))
GROUP = Parser("a group's name or number", _group, group_id)
NAME_PATTERN = Parser("a pattern of programs' names such as 'db-*'", _name_pattern, str)
DNS_SERVER = Parser("a DNS server's address such as 192.0.2.1 or 192.0.2.1:53", _dns_server, str)
INTERFACE = Parser("an interface or one of this host's addresses", _interface, str)
INGRESS = INTERFACE._replace(normalize=_ingress)
PUBLISHER = Parser("a user, or a user and a pattern of names such as 'www:shop-*'", _publisher, str)
NETWORK = Parser("an address, or a network such as 192.0.2.0/24", _network, str)
LISTEN_ADDRESS = Parser(
    "a port or an IP address with a port, such as 9742 or 0.0.0.0:9742", listen_address.canonical, str
)
REACHABLE_ADDRESS = Parser("an IPv4 or IPv6 address at which other hosts reach this one", _reachable_address, str)
HOST_NAME = Parser("a name for this host", host_name, str)
SERF = Parser(f"{serf.PLAIN}, {serf.OFF} or a key", _serf, str, _is_serf_key)
SERF_AGENT = Parser(f"an agent's address and port, such as 10.0.0.5:{serf.PORT}", _serf_agent, str)
PROXY = Parser(f"a URL such as http://proxy.example:3128, or {proxy.NONE}", _proxy, str)
FILE = Parser("the path of a file", _file, lambda text: text or None)
TOKEN = Parser("a token", _token, lambda text: token.decode(text) if text else None, lambda _: True)
