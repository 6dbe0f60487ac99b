"""The single values of a policy. Each function raises ValueError with a sentence that says how to write one."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

from appswitch.model import app_tags
from appswitch.model.address import MAPPED, pack
from appswitch.model.identity import Refusal, check_name, check_tags
from appswitch.model.service import TCP, UDP

PROTOCOLS = {"tcp": TCP, "udp": UDP}
_PORTS = re.compile(r"([0-9]{1,5})(?: *[-\N{EN DASH}] *([0-9]{1,5}))?")
_WORD = re.compile(r"[^\s,]{1,255}")
#: The IPv6 addresses just before and after those that stand for IPv4 ones.
_BEFORE_V4, _AFTER_V4 = pack("::fffe:ffff:ffff"), pack("::1:0:0:0")
_SEVERAL = '; write several as a list, ["a", "b"]'


def shown(value: object) -> str:
    if isinstance(value, int) and value.bit_length() > 64:
        return "such a large number"
    return "a table" if isinstance(value, dict) else "a list" if isinstance(value, list) else f"{value!r:.80}"


def text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError(f"expected a quoted string, not {shown(value)}")
    if len(value) > 400 or not value.strip().isprintable():
        raise ValueError(f"{shown(value)} has an invisible character, or more than 400 characters")
    return value.strip()


def choice(choices: Sequence[str], value: object) -> str:
    word = text(value).lower()
    if word not in choices:
        raise ValueError(f"write {', '.join(choices[:-1])} or {choices[-1]} here, not {shown(value)}")
    return word


def flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError(f"write true or false here, without quotes, not {shown(value)}")
    return value


def name(value: object) -> str:
    pattern = text(value).lower()
    application, part = app_tags.split(re.sub(r"[*?]", "x", pattern))
    if part is not None and not part.isdecimal():  # else it is more likely a network
        form = f'{{ name = "{pattern[: len(application)]}", tag = "{app_tags.PART}={pattern}" }}'
        raise ValueError(f"{shown(value)} is a part of an application, not a name: select it as {form}")
    try:
        return pattern[: len(check_name(re.sub(r"[*?]", "x", pattern)))]
    except Refusal:
        raise ValueError(
            f'{shown(value)} is not a name or pattern such as "web-*": addresses go under ip, ports under '
            f"port{_SEVERAL}"
        ) from None


def tag(value: object) -> tuple[str, str]:
    try:
        return check_tags([re.sub(" *= *", "=", text(value))])[0]
    except Refusal:
        raise ValueError(f'{shown(value)} is not a tag such as "tier=db" or "tier=*"{_SEVERAL}') from None


def host(value: object) -> str:
    if not _WORD.fullmatch(text(value)):
        raise ValueError(f"{shown(value)} is not a host's name as `appswitch members` shows it{_SEVERAL}")
    return text(value).lower()


def user(value: object) -> str | int:
    word = shown(value) if type(value) is int else text(value)
    if re.fullmatch("[0-9]{1,10}", word):
        return int(word)
    if type(value) is int or not _WORD.fullmatch(word):
        raise ValueError(f"{shown(value)} is not a user's name or number{_SEVERAL}")
    return word


def network(value: object) -> list[tuple[bytes, bytes]]:
    """As first and last addresses. An IPv6 network such as ::/0 has no IPv4 address."""
    written = text(value)
    try:
        given = ipaddress.ip_interface(written)
    except ValueError:
        raise ValueError(f'{shown(value)} is not an address or network such as "10.1.0.0/16"{_SEVERAL}') from None
    if given.ip != given.network[0]:
        raise ValueError(f"{shown(value)} may mean {given.ip} or {given.network}: write one of these")
    first, last = (MAPPED * (given.version == 4) + given.network[end].packed for end in (0, -1))
    if first < MAPPED < last:
        return [(first, _BEFORE_V4), (_AFTER_V4, last)] if last >= _AFTER_V4 else [(first, _BEFORE_V4)]
    return [(first, last)]


def ports(value: object) -> tuple[int, int]:
    found = _PORTS.fullmatch(value.strip() if isinstance(value, str) else shown(value))
    first, last = (int(found[1]), int(found[2] or found[1])) if found else (0, 0)
    if not 1 <= first <= last <= 65535:
        raise ValueError(
            f'{shown(value)} is not a port from 1 to 65535 or a range of ports: write as in [80, "9000-9100"]'
        )
    return first, last


def protocol(value: object) -> int:
    return PROTOCOLS[choice(list(PROTOCOLS), value)]
