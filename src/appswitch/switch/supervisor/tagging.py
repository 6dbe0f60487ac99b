"""Handles `appswitch tag`, which changes the tags of running programs.

The new tags go into the service table, then in numbered messages to the program's worker (TCP) and the relay (UDP). The
client gets its reply when all are confirmed, and the BPF maps of `--generator kernel`, if any, are up to date.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import count

from appswitch.channel import messages
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeTags
from appswitch.model import app_tags
from appswitch.model.address import unpack
from appswitch.model.containers.engine_tags import is_reserved
from appswitch.model.identity import Identity, Refusal, Tags, changed_tags
from appswitch.switch import short_names
from appswitch.switch.policy import owners
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.table.store import Table
from appswitch.text.similar import similar_names


def _check_application_keys(keys: list[str], identities: list[Identity]) -> None:
    """Raise Refusal if a key is one of the tags that `appswitch app` sets, and a program is in an application."""
    key = next((key for key in keys if key in app_tags.KEYS), None)
    if key is not None and any(app_tags.in_application(identity.name, identity.tags) for identity in identities):
        raise Refusal(f"the tag {key} comes from the application's file: edit that file and run `appswitch app up`")


class Tagging:
    """`save` stores a program's entry for the next supervisor, and `retagged` is called after a user's change.

    `when_compiled` calls its argument once the BPF maps match the table.
    """

    def __init__(
        self,
        context: SupervisorContext,
        save: Callable[[ProgramEntry], None],
        retagged: Callable[[list[ProgramEntry]], None],
        when_compiled: Callable[[Callable[[], object]], None],
    ) -> None:
        self._when_compiled = when_compiled
        self._context, self._save, self._retagged = context, save, retagged
        self._numbers = count()
        #: For each client, the numbers of the unconfirmed messages, and the rows of its reply.
        self._waiting: dict[ControlClient, tuple[set[int], list[wire.Message]]] = {}

    def handle(self, client: ControlClient, request: ChangeTags) -> None:
        """Change the tags of the selected programs. Raises SwitchError, and changes nothing, if that is refused."""
        target, changes = request.target, request.changes
        with closing(Table(self._context.run_dir.table, readonly=True)) as table:
            entries = self._select(short_names.full_name(table, target), client.uid)
        if not entries and not request.missing_ok:
            labels = sorted({entry.identity.label for entry in self._context.registry.attached()})
            suggestions = similar_names(target[:80], labels) if "/" in target else []
            hint = f"did you mean {suggestions[0]!r}?" if suggestions else "`appswitch ps` shows those that do"
            raise SwitchError(f"no program {target[:80]!r} runs on this host: {hint}")
        keys = [change.partition("=")[0] if "=" in change else change.removesuffix("-") for change in changes]
        for key in keys:
            if is_reserved(key) and any(entry.container for entry in entries):
                raise SwitchError(f"the tag {key[:80]} of a container says what its engine knows: choose another key")
        try:
            new_identities = [
                replace(entry.identity, tags=changed_tags(entry.identity.tags, changes)) for entry in entries
            ]
            _check_application_keys(keys, [*(entry.identity for entry in entries), *new_identities])
            with closing(Table(self._context.run_dir.table)) as table:
                for entry, identity in zip(entries, new_identities, strict=True):
                    owners.check_tags(table, entry.identity, identity)
                for entry, identity in zip(entries, new_identities, strict=True):
                    table.put_program(entry.number, replace(entry, identity=identity).record())
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        except OSError as error:
            raise SwitchError(f"cannot write the tags ({error.strerror}): free space in the run directory") from None
        client.busy = True
        awaited, rows = self._waiting[client] = set(), []
        for entry, identity in zip(entries, new_identities, strict=True):
            awaited.update(self.apply(entry, identity.tags))
            names = {"name": identity.name, "part": identity.part}
            rows.append({"id": entry.number, **names, "tags": entry.record()["tags"]})
        self._retagged(entries)
        self.confirmed(-1)  # no message has this number: it only answers a client that awaits none

    def apply(self, entry: ProgramEntry, tags: Tags) -> list[int]:
        """Send the children tags that are already in the table. Return the message numbers that they will confirm."""
        entry.identity = replace(entry.identity, tags=tags)
        self._save(entry)
        roles, numbers = self._context.roles, []
        for child in (roles.workers[entry.worker], roles.relay):
            if child.alive:  # otherwise its replacement gets the whole program
                numbers.append(next(self._numbers))
                self._context.children.send(child, 0, messages.SetTags(entry.number, tags, numbers[-1]))
        return numbers

    def confirmed(self, number: int) -> None:
        """Record that a child has applied message `number`, and answer the clients that await no other."""
        for client, (awaited, rows) in list(self._waiting.items()):
            awaited.discard(number)
            if not awaited:
                del self._waiting[client]
                self._when_compiled(partial(self._answer, client, rows))

    def _answer(self, client: ControlClient, rows: list[wire.Message]) -> None:
        if client in self._context.control:
            self._context.control.reply(client, {"ok": True, "result": rows})
            self._context.control.drop(client)

    def on_client_close(self, client: ControlClient) -> None:
        self._waiting.pop(client, None)

    def _select(self, target: str, uid: int) -> list[ProgramEntry]:
        selected = [
            entry
            for entry in self._context.registry.attached()
            if target.lower()
            in (str(entry.number), entry.identity.name, entry.identity.label, unpack(entry.identity.vip))
        ]
        for entry in selected:
            if uid not in (0, os.geteuid(), entry.identity.uid):
                raise SwitchError(
                    f"program {entry.number} is user {entry.identity.uid}'s: only that user and root may tag it"
                )
        return selected
