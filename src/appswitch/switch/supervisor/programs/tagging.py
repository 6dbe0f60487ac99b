"""Handles `appswitch tag`, which changes the tags of running programs.

The new tags are written into the service table. They are then sent to the two children that enforce policy for the
program: its worker (TCP) and the relay (UDP). Each message has a number, which the child confirms. The client gets its
reply after the last confirmation, and after each extension has applied the tags too.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import NamedTuple

from appswitch.channel import messages
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeTags
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers.engine_tags import is_reserved
from appswitch.model.identity import Refusal, Tags, changed_tags
from appswitch.switch import short_names
from appswitch.switch.policy import owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.extension import SupervisorExtension
from appswitch.table.store import Table
from appswitch.text.similar import similar_names


class _PendingReply(NamedTuple):
    unconfirmed: set[int]  # message numbers
    rows: list[wire.Message]


@dataclass(eq=False, repr=False)
class Tagging:
    """Changes tags. `save` stores a program for the next supervisor."""

    _context: SupervisorContext
    _extensions: Sequence[SupervisorExtension]
    _save: Callable[[ProgramEntry], None]
    _message_numbers: count[int] = field(default_factory=count)
    _pending: dict[ControlClient, _PendingReply] = field(default_factory=dict)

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
        client.busy = True
        reply = self._pending[client] = _PendingReply(set(), [])
        for entry, changed in zip(entries, retagged, strict=True):
            reply.unconfirmed.update(self.notify_children(entry, changed.identity.tags))
            names = {"name": entry.identity.name, "part": entry.identity.part}
            reply.rows.append({"id": entry.number, **names, "tags": entry.record()["tags"]})
        for extension in self._extensions:
            extension.on_retagged(entries)
        self._answer_confirmed()

    def notify_children(self, entry: ProgramEntry, tags: Tags) -> list[int]:
        """Give a program the tags that are already in the table. Return the numbers of the messages sent."""
        entry.identity = replace(entry.identity, tags=tags)
        self._save(entry)
        roles = self._context.roles
        numbers = []
        for child in (roles.workers[entry.worker], roles.relay):
            if child.alive:  # otherwise its replacement gets the whole program
                numbers.append(next(self._message_numbers))
                self._context.children.send(child, messages.SetTags(entry.number, tags, numbers[-1]))
        return numbers

    def on_confirmed(self, message_number: int) -> None:
        for reply in self._pending.values():
            reply.unconfirmed.discard(message_number)
        self._answer_confirmed()

    def on_client_close(self, client: ControlClient) -> None:
        self._pending.pop(client, None)

    def _answer_confirmed(self) -> None:
        for client, reply in list(self._pending.items()):
            if not reply.unconfirmed:
                del self._pending[client]
                _when_applied(self._extensions, partial(self._answer, client, reply.rows))

    def _answer(self, client: ControlClient, rows: list[wire.Message]) -> None:
        if client in self._context.control:  # it is still connected
            self._context.control.finish(client, {"ok": True, "result": rows})

    def _select(self, client: ControlClient, request: ChangeTags) -> list[ProgramEntry]:
        """Return the programs with the requested number, name or address. Raises SwitchError if that is refused."""
        target = request.target
        running = self._context.registry.attached()
        with closing(Table(self._context.run_dir.table, readonly=True)) as table:
            name = short_names.full_name(table, target).lower()
        selected = [
            entry
            for entry in running
            if name in (str(entry.number), entry.identity.name, entry.identity.label, unpack(entry.identity.vip))
        ]
        # Programs that share a network namespace must keep one identity.
        shared = {other.number for entry in selected for other in (entry, *self._context.registry.siblings(entry))}
        selected = [entry for entry in running if entry.number in shared]
        for entry in selected:
            if not client.is_owner_or_root and client.uid != entry.identity.uid:
                raise SwitchError(
                    f"program {entry.number} is user {entry.identity.uid}'s: only that user and root may tag it"
                )
        if not selected and not request.missing_ok:
            labels = sorted({entry.identity.label for entry in running})
            suggestions = similar_names(target[:80], labels) if "/" in target else []
            hint = f"did you mean {suggestions[0]!r}?" if suggestions else "`appswitch ps` shows those that do"
            raise SwitchError(f"no program {target[:80]!r} runs on this host: {hint}")
        return selected


def _when_applied(extensions: Sequence[SupervisorExtension], then: Callable[[], object]) -> None:
    """Call `then` when each of these extensions enforces what the table says."""
    if extensions:
        extensions[0].when_applied(partial(_when_applied, extensions[1:], then))
    else:
        then()


def _with_changed_tags(entries: list[ProgramEntry], changes: Sequence[str]) -> list[ProgramEntry]:
    """Return copies of the entries after the changes: KEY=VALUE sets a tag, and KEY- removes it.

    Raises Refusal for a tag that a container engine or `appswitch app` manages.
    """
    keys = [change.partition("=")[0] if "=" in change else change.removesuffix("-") for change in changes]
    for key in keys:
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
