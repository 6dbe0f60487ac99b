"""Health checks: parses `run --health`, formats and judges HTTP checks, and turns results into a state."""

import re
from typing import NamedTuple

from appswitch.model.identity import Refusal
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.model.states import STARTING, UNHEALTHY, UP
from appswitch.util.text import diagnostics
from appswitch.util.text.number import whole

TCP, HTTP, COMMAND = "tcp", "http", "cmd"
#: A forwarder is not probed, but reports its health on the socket whose number is in this variable. It sends a report
#: after each change, and when it gets a byte.
REPORTED = "reported"
SOCKET_VARIABLE = "APPSWITCH_HEALTH_SOCKET"
MAX_REPORT_SIZE = 400
_MAX_CHECK_LENGTH = 2000
#: The failures with which Django, Rails and Vite refuse an unknown Host header. They all accept ACCEPTED_HOST.
HOST_REFUSALS, ACCEPTED_HOST = ("HTTP status 400", "HTTP status 403"), "localhost"


class Check(NamedTuple):
    """A health check. `port` 0 means the program's lowest. `target` is the path or command. Times are in seconds."""

    kind: str
    port: int
    target: str
    interval: float
    timeout: float
    failures: int
    successes: int


class HealthState(NamedTuple):
    """A program's health. `streak` counts consecutive passes, or consecutive failures if it is negative."""

    state: str = STARTING
    streak: int = 0

    def after(self, check: Check, *, passed: bool) -> HealthState:
        """Return the health after one more result."""
        streak = max(self.streak, 0) + 1 if passed else min(self.streak, 0) - 1
        passes_needed = 1 if self.state == STARTING else check.successes
        if streak >= passes_needed:
            return HealthState(UP, streak)
        return HealthState(UNHEALTHY if -streak >= check.failures else self.state, streak)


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
    return Check(*_parse_check(spec.health), interval, timeout, spec.health_failures, spec.health_successes)


def _parse_check(text: str) -> tuple[str, int, str]:
    """Parse the value of --health into kind, port and target. Raises Refusal if it is invalid."""
    if len(text) > _MAX_CHECK_LENGTH or re.search("[\0\ud800-\udfff]", text):
        raise Refusal(f"--health takes at most {_MAX_CHECK_LENGTH} characters of UTF-8: put a command into a script")
    if text == REPORTED:
        return REPORTED, 0, ""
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


def encode_report(failure: str) -> bytes:
    """Return the report of a failure, or of health if it is ""."""
    return f"{failure}\n".encode()[:MAX_REPORT_SIZE]


def decode_report(report: bytes) -> str:
    """Return the failure in an untrusted report as printable text, or "" if it has none."""
    return diagnostics.one_line(report.removesuffix(b"\n").decode(errors="replace"))


def http_request(check: Check, host: str, port: int) -> bytes:
    authority = (f"[{host}]" if ":" in host else host) + ("" if port == 80 else f":{port}")
    lines = (f"GET {check.target} HTTP/1.1", f"Host: {authority}", "User-Agent: appswitch-health", "Connection: close")
    return "\r\n".join([*lines, "", ""]).encode()


def http_failure(response: bytes) -> str | None:
    """Judge the start of an HTTP response. Return "" if it passes, the reason if it fails, or None if incomplete."""
    while b"\n" in response:
        if (match := re.match(rb"HTTP/1\.[01] ([0-9]{3})\s", response)) is None:
            return "the answer is not HTTP"
        if (status := int(match[1])) >= 200:
            return "" if status < 400 else f"HTTP status {status}"
        response = response.partition(b"\r\n\r\n")[2]  # skip a 1xx response
    return None
