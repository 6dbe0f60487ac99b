"""Decides which ports of a Procfile's processes, of a start command and of `app run` are servers, and which get a URL.

Nothing says which of them speak HTTP. Others are recognized by their port, because a probing request would put errors
into their logs. A port that the kernel has chosen is taken for a tool's own, unless the program prints a URL with it.
"""

import re
from collections.abc import Container, Iterable

from appswitch.app.logs import COLOR
from appswitch.app.options import PartOptions
from appswitch.app.parts.readiness import ObservedListener
from appswitch.app.plan import URL_VARIABLE, Part, Plan
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps import app_tags

#: The usual ports of databases, caches and message brokers.
_DATABASE_PORTS = {1433, 1883, 2181, 3306, 4222, 4369, 5432, 5672, 6379, 6432, 9042, 9092, 11211, 11300, 25672, 27017}
_MAIL_PORTS = {25, 587, 1025, 2525}
_DEBUGGER_PORTS = {2345, 5005, 5678, 9229, 12345}
_OTHER_PORTS = _MAIL_PORTS | _DEBUGGER_PORTS
_PRINTED_PORT = re.compile(r"\bhttps?://(?:\[[0-9a-f:]*\]|[\w.-]+):(\d{1,5})\b")


def opens_ports(part: Part) -> bool:
    """Return whether the part's ports are opened when it listens on them."""
    return part.opens_any or is_private(part)


def command_options(plan: Plan) -> PartOptions:
    """Return the options for `app run`. In a sandbox, its servers get URLs only if a part may open any port already."""
    gets_urls = plan.sandbox is None or any(map(opens_ports, plan.parts.values()))
    return plan.options.with_tag(app_tags.PRIVATE) if gets_urls else plan.options


def is_private(part: Part) -> bool:
    """Return whether only the part's own user may use its URLs. That holds for a Procfile's, except `web`."""
    return part.options.has_tag(app_tags.PRIVATE)


def printed_ports(lines: Iterable[str]) -> set[int]:
    """Return the ports of the HTTP URLs in a program's output."""
    return {int(port) for line in lines for port in _PRINTED_PORT.findall(COLOR.sub("", line))}


def web_ports(
    listeners: Iterable[ObservedListener], part: Part | None = None, printed: Container[int] = ()
) -> list[int]:
    """Return the ports that are probably meant for a browser, of a part with `opens_ports` or else of a command."""
    excluded = _DATABASE_PORTS if part and part.opens_any else _DATABASE_PORTS | _OTHER_PORTS
    own = part and part.env.get("PORT")
    return sorted(
        {
            each.port
            for each in listeners
            if each.protocol == "tcp"
            if str(each.port) == own or each.port in printed or (each.has_fixed_port and each.port not in excluded)
        }
    )


def fixed_ports(listeners: Iterable[ObservedListener], printed: Container[int] = ()) -> set[int]:
    """Return the ports of a program's servers that it would have again at its next start. A debugger is no server."""
    return {
        each.port
        for each in listeners
        if each.has_fixed_port and (each.port not in _DEBUGGER_PORTS or each.port in printed)
    }


def without_databases(ports: set[int]) -> set[int]:
    """Return those of a start command's ports that may be the application's, rather than of something that it needs."""
    return ports - _DATABASE_PORTS - _MAIL_PORTS


def may_serve_pages(port: int) -> bool:
    """Return whether a port of which nothing else is known may be meant for a browser."""
    return port < FIRST_EPHEMERAL_PORT and port not in _DATABASE_PORTS | _OTHER_PORTS


def wrong_url_warning(part: Part, opened: Iterable[int]) -> str | None:
    """Return a warning if `web` listens elsewhere than APPSWITCH_URL says, and a variable or its command uses that."""
    url, ports = part.env.get(URL_VARIABLE, ""), list(opened)
    match = re.fullmatch(r"http://[^:]+\.localhost:(\d{1,5})", url)
    if not (part.opens_any and match and ports) or int(match[1]) in ports:
        return None
    others = (value for name, value in part.env.items() if name != URL_VARIABLE)
    if not any(url in value for value in others) and not any(URL_VARIABLE in word for word in part.command):
        return None
    return f"{URL_VARIABLE} is {url}, but it listens on {ports[0]}: begin its command with PORT={ports[0]}"
