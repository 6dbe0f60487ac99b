"""What `appswitch app up` says about plain `localhost`, which leads to the *focused* one of an application's copies."""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple
from urllib.parse import urlsplit

from appswitch.app import logs
from appswitch.app.copy import planning
from appswitch.app.copy.apply import StartRequest
from appswitch.app.file.document import format_names
from appswitch.app.parts import readiness
from appswitch.app.plan import URL_VARIABLE
from appswitch.control.errors import SwitchError
from appswitch.model.apps.url_names import with_host

_PLAIN_URL = re.compile(r"\bhttps?://(?:localhost|127\.0\.0\.1|\[::1\]):([0-9]{1,5})\b", re.IGNORECASE)


class PlainUrls(NamedTuple):
    urls: dict[str, str]  # those that lead to the copy, with the names of their parts
    warning: str | None  # about variables with those that do not


def find(request: StartRequest, urls: Mapping[str, str]) -> PlainUrls:
    """Ask the switch which ports of the copy's `urls` have the focus. `urls` maps URLs to the names of parts."""
    plan = request.plan
    try:
        programs = readiness.observe(request.state.run_dir, plan.digest).own_programs(plan.digest) if urls else []
    except SwitchError:
        programs = []
    if not programs:
        return PlainUrls({}, None)
    focused = {port for program in programs for port in program.localhost}
    ports = {url: urlsplit(url).port or 80 for url in urls}
    plain: dict[str, str] = {}
    for url, name in urls.items():
        if ports[url] in focused:
            plain.setdefault(with_host(url, "localhost"), name)
    shell = planning.environment()
    variables = (item for key in request.keys for item in (shell | plan.parts[key].env).items())
    return PlainUrls(plain, _warning(variables, set(ports.values()) - focused))


def _warning(variables: Iterable[tuple[str, str]], unfocused: Collection[int]) -> str | None:
    """Return a warning if variables have URLs of plain localhost at the `unfocused` ports. It quotes no value."""
    found = [(name, port) for name, value in variables for port in _PLAIN_URL.findall(value) if int(port) in unfocused]
    if not found:
        return None
    places, names = format_names(f"localhost:{port}" for _, port in found), format_names(name for name, _ in found)
    return (
        f"{places} in {logs.clean(names)} leads a browser to another copy, which has the focus: run "
        f"`appswitch app browse` or `appswitch app focus`, or write ${{{URL_VARIABLE}}} instead"
    )
