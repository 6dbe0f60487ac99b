"""Handles `appswitch allow`, which shows and changes the allow lists of running programs.

A list is one of the program's stored options, so it survives restarts. `confinement.py` keeps confined programs from
changing any.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from functools import lru_cache, partial

from appswitch.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeAllowLists, GetAllowLists
from appswitch.model.identity import Refusal
from appswitch.model.options import allow_list, allow_list_changes, proxy_warnings
from appswitch.switch.queries.view import Row, View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import selection
from appswitch.switch.supervisor.programs.confirmations import Confirmations, Unconfirmed
from appswitch.table.store import Table
from appswitch.trap.options import DENY

log = logging.getLogger("appswitch.supervisor")


def show(view: View, table: Table, request: GetAllowLists) -> list[Row]:
    """Return the lists of the selected programs, or without a target, of all programs that have one."""
    if request.target is None:
        return [row_of(entry) for entry in view.entries if entry.options.egress_allow]
    if not (entries := selection.matching(table, view.entries, request.target)):
        raise selection.unknown_program_error(view.entries, request.target)
    return [row_of(entry) for entry in entries]


def row_of(entry: ProgramEntry) -> Row:
    options = entry.options
    return {
        "id": entry.number,
        "name": entry.identity.name,
        "part": entry.identity.part,
        "entries": allow_list.entries_of(options.egress_allow) if options.egress_allow else None,
        "audit": options.egress_audit,
    }


@dataclass(eq=False, repr=False)
class AllowListChanges:
    """Changes lists. `save` stores a program for the next supervisor."""

    _context: SupervisorContext
    _confirmations: Confirmations
    _save: Callable[[ProgramEntry], None]

    def handle(self, client: ControlClient, request: ChangeAllowLists) -> None:
        """Change the selected programs' lists, and reply when they are enforced. A SwitchError changes none."""
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                entries = self._select(table, client, request.target)
                lists = _changed_lists(entries, request)
                for text in set(lists):
                    self._context.registry.check_allow_list(text)
                for entry, text in zip(entries, lists, strict=True):
                    changed = replace(entry, options=replace(entry.options, egress_allow=text))
                    table.put_program(entry.number, changed.record())
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        except OSError as error:
            raise SwitchError(f"cannot write the list ({error.strerror}): free space in the run directory") from None
        result = {  # without the lists, because it must fit into the socket's buffer
            "programs": [entry.number for entry in entries],
            "changed": lists != [entry.options.egress_allow for entry in entries],
            "warnings": [] if request.remove else _warnings(entries, lists),
        }
        sent = [self._apply(entry, text, client.uid) for entry, text in zip(entries, lists, strict=True)]
        reply = {"ok": True, "result": result}
        self._confirmations.wait(client, sent, partial(self._context.control.finish, client, reply))

    def _select(self, table: Table, client: ControlClient, target: str) -> list[ProgramEntry]:
        """Return those of the target's programs that have a list. Raises SwitchError if there is none to change."""
        registry = self._context.registry
        if not (named := selection.matching(table, registry.attached(), target)):
            raise selection.unknown_program_error(registry.attached(), target)
        sharing = selection.with_inheritors(registry, selection.with_siblings(registry, named))
        entries = [entry for entry in sharing if entry.options.egress_allow]
        selection.check_owner(client, entries, "change its allow list")
        if not entries:
            raise SwitchError(
                f"{named[0].identity.label} has no allow list, and a running program cannot be given one: start it "
                "with --egress-allow, which also takes `none`"
            )
        return entries

    def _apply(self, entry: ProgramEntry, text: str, uid: int) -> Unconfirmed:
        """Store and send a list, even if it is unchanged: an earlier request for it may still be unconfirmed."""
        if text != entry.options.egress_allow:
            log.info("user %d has changed the allow list of program %d (%s)", uid, entry.number, entry.identity.label)
            entry.options = replace(entry.options, egress_allow=text)
            self._save(entry)
        return self._confirmations.send(entry, partial(messages.SetAllowList, entry.number, text))


def _warnings(entries: list[ProgramEntry], lists: list[str]) -> list[str]:
    warnings = []
    for entry, text in zip(entries, lists, strict=True):
        warnings += proxy_warnings.of_list(entry.options.proxies, text)
        if entry.options.egress == DENY:
            warnings.append(f"{entry.identity.label} still reaches nothing outside, because it has --egress deny")
    return list(dict.fromkeys(warnings))


def _changed_lists(entries: list[ProgramEntry], request: ChangeAllowLists) -> list[str]:
    """Return each program's new list. Raises SwitchError if an entry is invalid, or a list would exceed a limit."""
    # The parts of an application often have the same long list.
    change = lru_cache(allow_list_changes.removed if request.remove else allow_list_changes.added)
    try:
        given = allow_list.normalize(request.entries)
        return [change(entry.options.egress_allow, given) for entry in entries]
    except ValueError as error:
        raise SwitchError(f"an allow list {error}") from None
