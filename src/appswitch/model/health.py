"""Health checks: what `run --health` asks for, and what a row of results comes to."""

from __future__ import annotations

import re
from typing import NamedTuple

from appswitch.model.identity import Refusal
from appswitch.model.program_spec import ProgramSpec
from appswitch.model.states import STARTING, UNHEALTHY, UP
from appswitch.text.number import whole

TCP, HTTP, COMMAND = "tcp", "http", "cmd"
_TEXT_MOST = 2000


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


def check_of(spec: ProgramSpec) -> Check | None:
    """Return the spec's health check, if it has one. Raises Refusal if its options are invalid."""
    if spec.health is None:
        for field in spec.given:
            if field.key.startswith("health_"):
                raise Refusal(f"{field.flag} needs a check: give one with --health, such as tcp")
        return None
    interval, timeout = spec.health_interval, spec.health_timeout
    if ProgramSpec.health_interval not in spec.given:
        interval = max(interval, timeout)
    if ProgramSpec.health_timeout not in spec.given:
        timeout = min(interval, timeout)
    if timeout > interval:
        raise Refusal("--health-timeout is longer than --health-interval: a check must finish before the next starts")
    return Check(*_what(spec.health), interval, timeout, spec.health_failures, spec.health_successes)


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
