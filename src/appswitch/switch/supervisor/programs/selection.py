"""Finds the running programs that a command such as `appswitch tag` or `appswitch allow` refers to."""

from collections.abc import Sequence

from appswitch.control.errors import SwitchError
from appswitch.model.address import unpack
from appswitch.switch import short_names
from appswitch.switch.registry import ProgramEntry, Registry
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table.store import Table
from appswitch.util.text.similar import similar_names


def matching(table: Table, running: Sequence[ProgramEntry], target: str) -> list[ProgramEntry]:
    """Return the programs with this number, name, label or address."""
    name = short_names.full_name(table, target).lower()
    return [
        entry
        for entry in running
        if name in (str(entry.number), entry.identity.name, entry.identity.label, unpack(entry.identity.vip))
    ]


def with_siblings(registry: Registry, entries: Sequence[ProgramEntry]) -> list[ProgramEntry]:
    """Add the programs that share a network namespace with these, because they must keep one identity and one list."""
    numbers = {other.number for entry in entries for other in (entry, *registry.siblings(entry))}
    return [entry for entry in registry.attached() if entry.number in numbers]


def with_inheritors(registry: Registry, entries: Sequence[ProgramEntry]) -> list[ProgramEntry]:
    """Add the containers that have joined the network of one of these, and have taken its allow list."""
    first: dict[int, ProgramEntry] = {}
    for entry in registry.attached():
        if entry.container is not None:
            first.setdefault(entry.container.engine_namespace, entry)
    numbers = {entry.number for entry in entries}
    for entry in registry.attached():
        container = entry.container
        if container and container.inherits_list and first[container.engine_namespace].number in numbers:
            numbers.add(entry.number)
    return [entry for entry in registry.attached() if entry.number in numbers]


def check_owner(client: ControlClient, entries: Sequence[ProgramEntry], action: str) -> None:
    """Raise SwitchError if the client may not change one of these programs. `action` is a phrase such as "tag it"."""
    for entry in entries:
        if not client.is_owner_or_root and client.uid != entry.identity.uid:
            raise SwitchError(
                f"program {entry.number} is user {entry.identity.uid}'s: only that user and root may {action}"
            )


def unknown_program_error(running: Sequence[ProgramEntry], target: str) -> SwitchError:
    labels = sorted({entry.identity.label for entry in running})
    suggestions = similar_names(target[:80], labels) if "/" in target else []
    hint = f"did you mean {suggestions[0]!r}?" if suggestions else "`appswitch ps` shows those that do"
    return SwitchError(f"no program {target[:80]!r} runs on this host: {hint}")
