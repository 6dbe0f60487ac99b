"""Parses a Procfile, with the conventions of foreman and Heroku. Pure."""

from __future__ import annotations

from appswitch.app.file import document
from appswitch.app.file.document import LISTEN, ONCE, RUN, AppEntry, AppFile, FileError
from appswitch.text.number import whole

_FIRST_PORT, _PORT_STEP = 5000, 100


def parse(path: str, text: str, port: str | None) -> AppFile:
    """Parse the text of a Procfile. Raises FileError if it is invalid.

    `port` is the value of $PORT. The first process gets that port, and each further one gets 100 more.
    """
    entries: dict[str, AppEntry] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        raw_name, _, command = (piece.strip() for piece in line.partition(":"))
        try:
            if not command:
                raise ValueError("expected NAME: COMMAND, such as web: npm start")
            name = document.part_name(raw_name, entries)
        except ValueError as error:
            raise FileError(path, number, str(error)) from None
        try:
            arguments = document.shell_command(document.check_value(command))
        except ValueError as error:
            raise FileError(path, number, f"the command {error}") from None
        entries[name] = AppEntry(name, number, ONCE if name == "release" else RUN, arguments)
    if not entries:
        raise FileError(path, 1, "the file has no process: add a line such as web: npm start")
    first_port = whole(port.strip(), 1, 65535) if port else _FIRST_PORT
    if first_port is None:
        raise FileError(
            path, 1, f"$PORT is {document.format_value(port)}: set it to a port from 1 to 65535, or unset it"
        )
    for index, entry in enumerate(entry for entry in entries.values() if entry.kind == RUN):
        entry.env = {"PORT": str(first_port + _PORT_STEP * index)}
        entry.needs = ["release"] if "release" in entries else []
        if entry.name == "web":
            entry.ready, entry.opens_any = LISTEN, True
    return AppFile(path, entries)
