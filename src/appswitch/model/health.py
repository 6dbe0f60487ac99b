"""Health checks: what `run --health` asks for, and what a row of results comes to."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from appswitch.model.balance import WEIGHT_MOST
from appswitch.model.identity import Refusal
from appswitch.model.number import whole
from appswitch.model.states import STARTING, UNHEALTHY, UP

TCP, HTTP, COMMAND = "tcp", "http", "cmd"
#: Options of `run` that only --health gives a meaning.
SETTINGS = ("health-interval", "health-timeout", "health-failures", "health-successes")
_INTERVAL, _TIMEOUT, _FAILURES, _SUCCESSES = 5.0, 2.0, 3, 2
_SHORTEST, _LONGEST = 0.1, 3600.0
_TEXT_MOST, _COUNT_MOST = 2000, 100
_UNITS = {"ms": 0.001, "": 1, "s": 1, "m": 60, "h": 3600}


class Check(NamedTuple):
    """`port` 0: the program's lowest. `target`: the path, or the command. Times are seconds."""

    kind: str
    port: int
    target: str
    interval: float
    timeout: float
    failures: int
    successes: int


class Health(NamedTuple):
    """`streak`: so many results in a row were passes; failures, if it is negative."""

    state: str = STARTING
    streak: int = 0

    def after(self, check: Check, *, passed: bool) -> Health:
        streak = max(self.streak, 0) + 1 if passed else min(self.streak, 0) - 1
        if streak >= (1 if self.state == STARTING else check.successes):
            return Health(UP, streak)
        return Health(UNHEALTHY if -streak >= check.failures else self.state, streak)


def check_of(options: Mapping[str, object]) -> Check | None:
    """From the options of a request, which may be anything. Refusal."""
    given = {name: value for name in SETTINGS if (value := options.get(name.replace("-", "_"))) is not None}
    if options.get("health") is None:
        if given:
            raise Refusal(f"--{next(iter(given))} needs a check: give one with --health, such as tcp")
        return None
    interval, timeout = (
        seconds(f"--{name}", given[name], _SHORTEST, _LONGEST) if name in given else 0.0 for name in SETTINGS[:2]
    )
    interval = interval or max(_INTERVAL, timeout)
    if timeout > interval:
        raise Refusal("--health-timeout is longer than --health-interval: a check must end before the next begins")
    return Check(
        *_what(str(options["health"])),
        interval,
        timeout or min(_TIMEOUT, interval),
        _count("--health-failures", given.get("health-failures", _FAILURES), _COUNT_MOST),
        _count("--health-successes", given.get("health-successes", _SUCCESSES), _COUNT_MOST),
    )


def weight_of(options: Mapping[str, object]) -> int:
    """Likewise."""
    return _count("--weight", options.get("weight", 1), WEIGHT_MOST)


def _what(text: str) -> tuple[str, int, str]:
    if len(text) > _TEXT_MOST or re.search("[\0\ud800-\udfff]", text):
        raise Refusal(f"--health takes at most {_TEXT_MOST} characters of UTF-8: put a command into a script")
    kind, _, rest = text.strip().partition(":")
    kind = kind.lower()
    if kind == COMMAND and rest.strip():
        return kind, 0, rest
    digits, slash, path = rest.partition("/")
    port = whole(digits.removesuffix(":"), 1, 65535) if digits else 0
    if port is not None and kind == TCP and not slash:
        return kind, port, ""
    if port is not None and kind == HTTP and not path.startswith("/"):
        return kind, port, "/" + "".join(chr(byte) if 32 < byte < 127 else f"%{byte:02X}" for byte in path.encode())
    raise Refusal(
        f"--health takes tcp[:PORT], http[:PORT]:/PATH or cmd:COMMAND, such as http:8080:/ready, not {text[:80]!r}"
    )


def _count(option: str, given: object, most: int) -> int:
    number = whole(str(given).strip(), 1, most)
    if number is None:
        raise Refusal(f"{option} takes a whole number from 1 to {most}, not {str(given)[:80]!r}")
    return number


def seconds(option: str, given: object, least: float, most: float) -> float:
    """A length of time such as 10, 1.5s, 500ms or 2m. Refusal."""
    found = re.fullmatch(r"([0-9]{0,9}\.?[0-9]{1,9}) ?(ms|s|m|h|)", str(given).strip().lower())
    if found is None or not least <= (value := float(found[1]) * _UNITS[found[2]]) <= most:
        raise Refusal(
            f"{option} takes a time from {least:g}s to {most:g}s such as 5s or 500ms, not {str(given)[:80]!r}"
        )
    return value


def http_request(check: Check, host: str, port: int) -> bytes:
    authority = (f"[{host}]" if ":" in host else host) + ("" if port == 80 else f":{port}")
    lines = (f"GET {check.target} HTTP/1.1", f"Host: {authority}", "User-Agent: appswitch-health", "Connection: close")
    return "\r\n".join([*lines, "", ""]).encode()


def http_failure(answer: bytes) -> str | None:
    """Why an answer that begins so fails the check; "" when it passes; None when more must come."""
    while b"\n" in answer:
        found = re.match(rb"HTTP/1\.[01] ([0-9]{3})\s", answer)
        if found is None:
            return "the answer is not HTTP"
        if (status := int(found[1])) >= 200:
            return "" if status < 400 else f"HTTP status {status}"
        answer = answer.partition(b"\r\n\r\n")[2]  # an interim one
    return None
