"""Decides which ports of a Procfile's processes get a URL. A Procfile does not say which of them speak HTTP.

Others are recognized by their port, because a probing request would put errors into their logs.
"""

import re
from collections.abc import Iterable

from appswitch.app.plan import URL_VARIABLE, Part
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps import app_tags

#: The usual ports of databases, caches and message brokers.
_DATABASE_PORTS = {1433, 1883, 2181, 3306, 4222, 4369, 5432, 5672, 6379, 6432, 9042, 9092, 11211, 11300, 25672, 27017}
#: Those of SMTP and debuggers.
_OTHER_PORTS = {25, 587, 1025, 2345, 2525, 5005, 5678, 9229, 12345}


def opens_ports(part: Part) -> bool:
    """Return whether the part's ports are opened when it listens on them."""
    return part.opens_any or is_private(part)


def is_private(part: Part) -> bool:
    """Return whether only the part's own user may use its URLs. That holds for a Procfile's, except `web`."""
    return part.options.has_tag(app_tags.PRIVATE)


def web_ports(part: Part, ports: Iterable[int]) -> list[int]:
    """Return those of the TCP ports of a part with `opens_ports` that are probably meant for a browser."""
    excluded = _DATABASE_PORTS if part.opens_any else _DATABASE_PORTS | _OTHER_PORTS
    own = part.env.get("PORT")
    return [port for port in ports if str(port) == own or (port < FIRST_EPHEMERAL_PORT and port not in excluded)]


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
