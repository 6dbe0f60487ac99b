"""HTTP at a port of `--open` (http://NAME.localhost): finds a request's Host header, and words the errors.

The status is 400 or 431 for a request that is not HTTP/1 or has no Host in its first 32 KiB, unless the focus takes it.
The 404 page lists the URLs only for `localhost`, names below it and loopback addresses.

At an opened port, a request for any host name other than AppSwitch's own gets the answer 404. That keeps out a web site
whose name resolves to loopback in order to attack local servers.

At an opened or forwarded port, the `Host` header must arrive within 10 s and within the first 32 KiB.
"""

import re
from collections.abc import Iterable

from appswitch.model.address import is_any, is_loopback, pack
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.focus import PartPort
from appswitch.model.apps.opening import Url
from appswitch.model.apps.url_names import SUFFIX

#: The Host header must end within this many bytes.
MAX_HEAD = 32 * 1024
#: The maximum number of names in a response, which must fit into a new socket's send buffer.
MAX_LISTED = 50
_BROWSE_ADVICE = (
    "If an application expects this address, run `appswitch app browse` in its folder. That opens a window whose "
    "localhost is the application's."
)

_METHOD = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]++"
_REQUEST_LINE = re.compile(rb"[\r\n]*+" + _METHOD + rb" [^\x00-\x20]++ HTTP/1\.[0-9]\r?(?=\n)")
_PARTIAL_REQUEST_LINE = re.compile(rb"[\r\n]*+(?:" + _METHOD + rb"(?: [^\x00-\x1f]*+\r?)?)?")
_COMMON_METHOD = re.compile(rb"[\r\n]*+(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) /")
_HOST_OR_END = re.compile(rb"\n(?:host:([^\n]*+)|\r?)\n", re.IGNORECASE)
_AUTHORITY = re.compile(rb"(\[[0-9a-f:.]{2,45}\]|[0-9a-z_.-]{1,255})(?::[0-9]*+)?")


class BadRequest(ValueError):
    """Raised for a request that cannot be routed. The message and `status` are sent to the client."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class NoHost(BadRequest):
    """Raised for data that will never name a host: another protocol, or a request without a Host header."""


def host_of(data: bytes) -> str | None:
    """Return the lower-case host without port or trailing dot, or None if incomplete. Raises BadRequest if invalid.

    The result never depends on how the bytes of the request (RFC 9112) were split: more bytes do not change it.
    """
    data = data[:MAX_HEAD]
    if line := _REQUEST_LINE.match(data):
        if header := _HOST_OR_END.search(data, line.end()):
            return _normalize(header[1])
    elif not _PARTIAL_REQUEST_LINE.fullmatch(data):
        raise NoHost("This port serves only HTTP/1 without TLS: use an http:// URL.")
    if len(data) == MAX_HEAD:
        raise BadRequest(f"The request has no Host header in its first {MAX_HEAD} bytes: send it earlier.", 431)
    return None


def _normalize(value: bytes | None) -> str:
    if value is None:
        raise NoHost("The request has no Host header: send one, such as NAME.localhost.")
    if (host := host_in(value)) is None:
        raise BadRequest("The request's Host header is invalid: send NAME.localhost.")
    return host


def host_in(authority: bytes) -> str | None:
    """Return the lower-case host of `HOST[:PORT]` without a trailing dot, or None if it is invalid."""
    found = _AUTHORITY.fullmatch(authority.strip(b" \t\r").lower())
    return found[1].decode("ascii").removesuffix(".") if found else None


def begins_request(data: bytes) -> bool:
    """Return whether incomplete data is clearly HTTP, and not just a few words of another protocol."""
    return bool(_COMMON_METHOD.match(data) or _REQUEST_LINE.match(data))


def is_plain(host: str) -> bool:
    """Return whether `host` means this machine without naming a program, as in the URLs that servers print."""
    if host.endswith(SUFFIX):  # this spares each request to a URL the exceptions below
        return False
    try:
        return host == "localhost" or is_loopback(address := pack(host.strip("[]"))) or is_any(address)
    except ValueError:
        return False


def is_local(host: str) -> bool:
    """Return whether `host` always means this machine. Any other may be a web site's name that resolves to loopback."""
    return host.endswith(".localhost") or is_plain(host)


def unknown_host(host: str, urls: Iterable[Url]) -> HttpError:
    """Return a 404 that lists the URLs of the port, except to a page of another origin."""
    if not is_local(host):
        return HttpError(404, "This port does not serve that host: use http://NAME.localhost.", (), _BROWSE_ADVICE)
    listed = sorted(map(str, urls))
    text = "None of your applications is open here." if is_plain(host) else f"No program is open at {host}."
    if len(listed) > MAX_LISTED:
        text += f" This port serves these, and {len(listed) - MAX_LISTED} more that `appswitch services` lists:"
    elif listed:
        text += " This port serves:"
    return HttpError(404, text, listed[:MAX_LISTED], _BROWSE_ADVICE)


def part_is_down(name: str) -> HttpError:
    advice = "retry, see `appswitch app ps`, or choose another copy with `appswitch app focus`"
    return HttpError(503, f"{name} has the focus, but its part at this port is not running: {advice}.", service=name)


def folder_is_down(checkout: str) -> HttpError:
    advice = "run `appswitch app up` there, or use another copy's URL, which `appswitch app ps --all` lists"
    return HttpError(503, f"This client works in {checkout}, whose copy is not running: {advice}.")


def page_is_down(name: str) -> HttpError:
    advice = "run `appswitch app up` in its folder"
    return HttpError(503, f"A page of {name} has made this request, but that copy is not running: {advice}.")


def page_lacks_port(name: str, port: int) -> HttpError:
    advice = "see `appswitch app ps`, add the port to a part's `open`, or use `appswitch app browse`"
    return HttpError(503, f"A page of {name} has made this request, but its port {port} is not open now: {advice}.")


def page_is_confined(name: str) -> HttpError:
    advice = "use `appswitch app browse`, or give it the focus with `appswitch app focus`"
    return HttpError(403, f"A page of {name} has made this request, but a confined copy cannot be localhost: {advice}.")


def to_own_copy(name: str, url: str) -> HttpError:
    """Return a redirect that keeps the request's method and body."""
    return HttpError(307, f"A page of {name} has made this request, so it belongs to that copy's URL.", location=url)


def page_is_unknown(name: str, link: str | None) -> HttpError:
    """Return the refusal of a request that hides its page. `link` repeats it from this page, which `name` then gets."""
    text = "Several copies are running, and this request does not say which copy's page has made it."
    if link:
        text += f" If it is meant for {name}, continue here:"
    advice = "Run `appswitch app browse` in a copy's folder. That opens a window whose localhost is that copy's."
    return HttpError(409, text, [link] if link else [], advice)


def not_listening(name: str, ports: Iterable[int]) -> HttpError:
    listed = " or ".join(map(str, sorted(set(ports))))
    text = f"{name} does not listen on its port {listed} now, or is drained: retry, or see its output."
    return HttpError(503, text, service=name)


def overloaded(name: str) -> HttpError:
    return HttpError(503, f"{name} does not accept connections, and its queue is full: retry later.")


def denied(name: str) -> HttpError:
    return HttpError(403, f"The policy denies this connection to {name}: see `appswitch denials`.")


def denied_to_program(name: str, rule: str) -> HttpError:
    return HttpError(403, f"This program may not connect to {name} ({rule}): see `appswitch denials`.")


def not_running(name: str) -> HttpError:
    text = f"The part of {name} at this port is not running: retry, or see `appswitch app ps`."
    return HttpError(503, text, service=name)


def server_has_stopped(port: int) -> HttpError:
    """Return the page for a copy's own window, whose proxy knows nothing of parts."""
    advice = "`appswitch app ps` shows its parts, and `appswitch app restart` starts them again"
    text = f"Nothing listens on port {port} of this copy now. In its folder, {advice}."
    return HttpError(503, text, service=f"port {port}", title="The server has stopped")


def copy_is_down(name: str) -> HttpError:
    text = f"{name} is not running: run `appswitch app up` in its folder."
    return HttpError(503, text, service=name, title=f"{name} is not running")


def part_does_not_answer(part: PartPort, folder: str) -> HttpError:
    """Explain a URL's part from the state that its runner has reported. `folder` is that of its copy."""
    logs, restart = f"`appswitch app logs {part.key}`", f"`appswitch app restart {part.key}`"
    match part.state:
        case "failed" | "exited":
            state, advice = f"has {part.state}", f"{logs} shows why, and {restart} starts it again"
        case "stopped":
            state, advice = "is stopped", f"{restart} starts it"
        case "blocked":
            state, advice = "is blocked", "`appswitch app ps` shows the part that it needs"
        case "ready" | "running":
            state, advice = f"is {part.state}, but does not listen on this port, or is drained", f"see {logs}"
        case _:
            state, advice = f"is {part.state}", f"{logs} shows its progress"
    text = f"The part {part.key} of {part.name} {state}. In {folder}, {advice}."
    title = f"{part.key} {'does not answer' if part.state in ('ready', 'running') else state}"
    return HttpError(503, text, service=part.label, title=title)
