"""Parsers for the single values in a policy. Each raises ValueError with a message that shows the correct form."""

import ipaddress
import json
import re
from collections.abc import Sequence
from contextlib import suppress

from appswitch.model import domains
from appswitch.model.address import MAPPED, pack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Refusal, check_name, check_tags
from appswitch.model.options import allow_list
from appswitch.model.service import TCP, UDP

PROTOCOLS = {"tcp": TCP, "udp": UDP}
_PORTS = re.compile(r"([0-9]{1,5})(?: *[-\N{EN DASH}] *([0-9]{1,5}))?")
_WORD = re.compile(r"[^\s,]{1,255}")
#: The IPv6 addresses just before and after the IPv4-mapped range.
_BEFORE_V4, _AFTER_V4 = pack("::fffe:ffff:ffff"), pack("::1:0:0:0")
_LIST_HINT = '; write several as a list, ["a", "b"]'


def format_value(value: object) -> str:
    """Format a value for an error message."""
    if isinstance(value, int) and value.bit_length() > 64:
        return "such a large number"
    return "a table" if isinstance(value, dict) else "a list" if isinstance(value, list) else f"{value!r:.80}"


def text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError(f"expected a quoted string, not {format_value(value)}")
    if len(value) > 400 or not value.strip().isprintable():
        raise ValueError(f"{format_value(value)} has an invisible character, or more than 400 characters")
    return value.strip()


def choice(choices: Sequence[str], value: object) -> str:
    word = text(value).lower()
    if word not in choices:
        raise ValueError(f"write {', '.join(choices[:-1])} or {choices[-1]} here, not {format_value(value)}")
    return word


def flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"write true or false here, without quotes, not {format_value(value)}")
    return value


def name(value: object) -> str:
    pattern = text(value).lower()
    example = re.sub(r"[*?]", "x", pattern)  # a name of the same length that the pattern matches
    application, part = app_tags.split(example)
    if part is not None and not part.isdecimal():  # with digits it is more likely a network
        form = f'{{ name = "{pattern[: len(application)]}", tag = "{app_tags.PART}={pattern}" }}'
        raise ValueError(f"{format_value(value)} is a part of an application, not a name: select it as {form}")
    try:
        return pattern[: len(check_name(example))]  # without a trailing dot or `.appswitch`
    except Refusal:
        raise ValueError(
            f'{format_value(value)} is not a name or pattern such as "web-*": addresses go under ip, ports under '
            f"port{_LIST_HINT}"
        ) from None


def domain(value: object) -> str:
    written = text(value)
    try:
        return domains.normalize(written)
    except ValueError as error:
        reason = str(error)
    with suppress(ValueError):
        entry = allow_list.from_url(written) or allow_list.parse_entry(written)
        keys = f'{"ip" if entry.is_network else "domain"} = "{entry.target}"' + ", outside = true" * entry.is_network
        listed = [first if first == last else f"{first}-{last}" for first, last in entry.ports]
        reason = f"write {keys}" + (f", port = {json.dumps(listed if listed[1:] else listed[0])}" if listed else "")
    if written == "*":
        reason = "for everything outside, write outside = true"
    raise ValueError(f"{format_value(value)} is not a domain: {reason}{_LIST_HINT * bool(re.search('[ ,]', written))}")


def tag(value: object) -> tuple[str, str]:
    try:
        return check_tags([re.sub(" *= *", "=", text(value))])[0]
    except Refusal:
        raise ValueError(f'{format_value(value)} is not a tag such as "tier=db" or "tier=*"{_LIST_HINT}') from None


def host(value: object) -> str:
    if not _WORD.fullmatch(text(value)):
        raise ValueError(f"{format_value(value)} is not a host's name as `appswitch members` shows it{_LIST_HINT}")
    return text(value).lower()


def user(value: object) -> str | int:
    word = format_value(value) if type(value) is int else text(value)
    if re.fullmatch("[0-9]{1,10}", word):
        return int(word)
    if type(value) is int or not _WORD.fullmatch(word):
        raise ValueError(f"{format_value(value)} is not a user's name or number{_LIST_HINT}")
    return word


def network(value: object) -> list[tuple[bytes, bytes]]:
    """Parse a network into (first, last) address ranges. An IPv6 network such as ::/0 excludes IPv4 addresses."""
    written = text(value)
    try:
        interface = ipaddress.ip_interface(written)
    except ValueError:
        raise ValueError(
            f'{format_value(value)} is not an address or network such as "10.1.0.0/16"{_LIST_HINT}'
        ) from None
    if interface.ip != interface.network[0]:
        raise ValueError(f"{format_value(value)} may mean {interface.ip} or {interface.network}: write one of these")
    first, last = (MAPPED * (interface.version == 4) + interface.network[end].packed for end in (0, -1))
    if first < MAPPED < last:
        return [(first, _BEFORE_V4), (_AFTER_V4, last)] if last >= _AFTER_V4 else [(first, _BEFORE_V4)]
    return [(first, last)]


def ports(value: object) -> tuple[int, int]:
    """Parse a port or a range of ports into its first and last port."""
    match = _PORTS.fullmatch(value.strip() if isinstance(value, str) else format_value(value))
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not 1 <= first <= last <= 65535:
        raise ValueError(
            f'{format_value(value)} is not a port from 1 to 65535 or a range of ports: write as in [80, "9000-9100"]'
        )
    return first, last


def protocol(value: object) -> int:
    return PROTOCOLS[choice(list(PROTOCOLS), value)]
