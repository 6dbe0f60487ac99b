"""The variables that tell copies of an application apart, `${APPSWITCH_APP}` and `${APPSWITCH_URL}`. No I/O."""

import re
from collections.abc import Mapping
from contextlib import suppress

from appswitch.app.file import document, procfile
from appswitch.app.file.document import AppEntry, AppFile, FileError
from appswitch.app.plan import APP_VARIABLE, URL_VARIABLE
from appswitch.model.apps import opening
from appswitch.model.apps.url_names import localhost_url
from appswitch.model.identity import Refusal
from appswitch.util.text.number import whole

_REFERENCE = re.compile(rf"\$\{{({APP_VARIABLE}|{URL_VARIABLE})(?::-[^${{}}]*)?\}}")


def of(app_file: AppFile, host: str) -> dict[str, str]:
    """Return the variables of a file that runs under the name `host`.

    The URL is that of `web`, or else of the first part that has one. Without any, it has no port.
    """
    entries = sorted(app_file.entries.values(), key=lambda entry: (entry.name != "web", _may_be_worker(entry)))
    url = next(filter(None, (_url(entry, host) for entry in entries)), localhost_url(host, 80))
    return {APP_VARIABLE: host, URL_VARIABLE: url}


def _may_be_worker(entry: AppEntry) -> bool:
    """Return whether a Procfile's command mentions no port, so that it may not be a server at all."""
    return entry.opens_privately and not procfile.mentions_port(entry.command)


def _url(entry: AppEntry, host: str) -> str | None:
    if entry.opens_any or entry.opens_privately:
        port = procfile.named_port(entry.command) or whole(entry.env.get("PORT", ""), 1, 65535)
        return localhost_url(host, port) if port else None  # a start command has no PORT
    with suppress(Refusal):  # the planner reports an invalid port
        for text in entry.options.get("open", ()):
            return localhost_url(entry.host_below(host), opening.parse(text).host_port)
    return None


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Replace the references to the copy's variables. Any other text, such as `${HOME}`, stays as it is."""
    return _REFERENCE.sub(lambda match: variables[match[1]], text)


def expand_tables(app_file: AppFile, variables: Mapping[str, str]) -> None:
    """Expand the values of the file's `env` tables in place. Raises FileError if one becomes too long."""
    tables = [(entry.env, entry.line_of("env")) for entry in app_file.entries.values()]
    for table, line in [(app_file.env, app_file.lines.get("env", 1)), *tables]:
        for key, value in table.items():
            try:
                table[key] = document.check_value(expand(value, variables))
            except ValueError as error:
                raise FileError(app_file.path, line, f"env {key[:80]} {error}") from None
