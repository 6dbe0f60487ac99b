"""Tells a user who has killed a worker which programs have its ports of the host, and which commands free them.

`lsof` and `fuser` name the worker for a published port, but the worker's replacement gets the port again. The switch
cannot know which port the user meant, so it names all of that worker's. This module does no I/O.
"""

import signal
from collections.abc import Iterable

from appswitch.linux.process.processes import Exit
from appswitch.model.apps import app_tags
from appswitch.switch.registry import ProgramEntry

#: Seconds for which `status` repeats the advice.
SHOWN_FOR = 600.0
_MAX_PROGRAMS_LISTED = 10
#: How a worker ends at SIGKILL and at SIGTERM, as the supervisor records it.
_AFTER_SIGNAL = (str(Exit(-signal.SIGKILL)), str(Exit(0)))


def after_exit(role: str, status: str, seconds_ago: float, entries: Iterable[ProgramEntry]) -> list[str]:
    """Return the advice after a worker's unexpected exit. `entries` are the running programs that it has served."""
    if status not in _AFTER_SIGNAL or seconds_ago > SHOWN_FOR:
        return []
    sentences = [sentence for entry in entries for sentence in _describe(entry)]
    sentences = list(dict.fromkeys(sentences))  # the instances of a part have the same one
    if len(sentences) > _MAX_PROGRAMS_LISTED:
        sentences[_MAX_PROGRAMS_LISTED:] = ["`appswitch ps --port PORT` shows which program has any other"]
    return [f"killing {role} has freed no port; {sentence}" for sentence in sentences]


def _describe(entry: ProgramEntry) -> list[str]:
    """Return a sentence for each command that frees some of a program's ports."""
    by_focus = () if entry.options.forward else entry.forwarded_places
    end_forwarding = f"appswitch app focus --no-forward {entry.identity.name}"
    ports: dict[str, set[int]] = {}
    for place in entry.places:
        command = end_forwarding if place in by_focus else _stop_command(entry)
        ports.setdefault(command, set()).add(place.host_port)
    return [_sentence(entry.identity.label, sorted(numbers), command) for command, numbers in ports.items()]


def _stop_command(entry: ProgramEntry) -> str:
    """Return the command that stops a program on this host only."""
    name, tags = entry.identity.name, entry.identity.tags
    if app_tags.MANAGED in dict(tags) and (part := app_tags.part_of(name, tags)):
        return f"appswitch app down --as {name} {part}"
    return f"appswitch stop --program {entry.number}"


def _sentence(label: str, ports: list[int], command: str) -> str:
    if len(ports) == 1:
        return f"{label} has port {ports[0]}: to free it, run `{command}`"
    return f"{label} has ports {', '.join(map(str, ports))}: to free them, run `{command}`"
