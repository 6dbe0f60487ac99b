"""Handles `appswitch tag`, which changes the tags of running programs.

The new tags are written into the service table, and then sent to the program's worker and the relay. The client gets
its reply when they have confirmed that, and each extension has applied the tags too.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial

from appswitch.control import wire
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeTags
from appswitch.model.apps import app_tags
from appswitch.model.containers.engine_tags import is_reserved
from appswitch.model.identity import Refusal, Tags, changed_tags
from appswitch.model.options import forwarder_tags
from appswitch.switch.policy import owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.extension import SupervisorExtension, when_all_applied
from appswitch.switch.supervisor.programs import selection
from appswitch.switch.supervisor.programs.confirmations import Confirmations, Unconfirmed
from appswitch.table.store import Table


@dataclass(eq=False, repr=False)
class Tagging:
    """Changes tags. `save` stores a program for the next supervisor."""

    _context: SupervisorContext
    _extensions: Sequence[SupervisorExtension]
    _confirmations: Confirmations
    _save: Callable[[ProgramEntry], None]

    def handle(self, client: ControlClient, request: ChangeTags) -> None:
        """Change the tags of the selected programs. A SwitchError or Refusal leaves them unchanged."""
        entries = self._select(client, request)
        retagged = _with_changed_tags(entries, request.changes)
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                for entry, changed in zip(entries, retagged, strict=True):
                    owners.check_tags(table, entry.identity, changed.identity)  # the policy may reserve tags
                for changed in retagged:
                    table.put_program(changed.number, changed.record())
        except OSError as error:
            raise SwitchError(f"cannot write the tags ({error.strerror}): free space in the run directory") from None
        sent = []
        rows = []
        for entry, changed in zip(entries, retagged, strict=True):
            sent.append(self.notify_children(entry, changed.identity.tags))
            names = {"name": entry.identity.name, "part": entry.identity.part}
            rows.append({"id": entry.number, **names, "tags": entry.record()["tags"]})
        for extension in self._extensions:
            extension.on_retagged(entries)
        answer = partial(self._answer, client, rows)
        self._confirmations.wait(client, sent, partial(when_all_applied, self._extensions, answer))

    def notify_children(self, entry: ProgramEntry, tags: Tags) -> Unconfirmed:
        """Give a program the tags that are already in the table."""
        entry.identity = replace(entry.identity, tags=tags)
        self._save(entry)
        return self._confirmations.send(entry, partial(messages.SetTags, entry.number, tags))

    def _answer(self, client: ControlClient, rows: list[wire.Message]) -> None:
        if client in self._context.control:  # it is still connected
            self._context.control.finish(client, {"ok": True, "result": rows})

    def _select(self, client: ControlClient, request: ChangeTags) -> list[ProgramEntry]:
        """Return the programs with the requested number, name or address. Raises SwitchError if that is refused."""
        registry = self._context.registry
        with closing(Table(self._context.run_dir.table, readonly=True)) as table:
            selected = selection.with_siblings(registry, selection.matching(table, registry.attached(), request.target))
        selection.check_owner(client, selected, "tag it")
        if not selected and not request.missing_ok:
            raise selection.unknown_program_error(registry.attached(), request.target)
        return selected


def _with_changed_tags(entries: list[ProgramEntry], changes: Sequence[str]) -> list[ProgramEntry]:
    """Return copies of the entries after the changes: KEY=VALUE sets a tag, and KEY- removes it.

    Raises Refusal for a tag that a container engine, `appswitch app` or `appswitch forward` manages.
    """
    keys = [change.partition("=")[0] if "=" in change else change.removesuffix("-") for change in changes]
    for key in keys:
        if key in forwarder_tags.KEYS:
            raise Refusal(f"the tag {key} is set by `appswitch forward`: choose another key")
        if is_reserved(key) and any(entry.container for entry in entries):
            raise Refusal(f"the tag {key[:80]} of a container says what its engine knows: choose another key")
    retagged = [
        replace(entry, identity=replace(entry.identity, tags=changed_tags(entry.identity.tags, changes)))
        for entry in entries
    ]
    identities = [entry.identity for entry in (*entries, *retagged)]
    for key in keys:
        if key in app_tags.KEYS and any(app_tags.in_application(each.name, each.tags) for each in identities):
            raise Refusal(f"the tag {key} comes from the application's file: edit that file and run `appswitch app up`")
    return retagged
