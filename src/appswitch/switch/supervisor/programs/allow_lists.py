"""Handles `appswitch allow`, which shows and changes the allow lists of running programs.

A list is one of the program's stored options, so it survives restarts. `confinement.py` keeps confined programs from
changing any.
"""

import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from functools import lru_cache, partial

from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeAllowLists, GetAllowLists, SetOutsideAccess
from appswitch.model.identity import Refusal
from appswitch.model.options import allow_list, allow_list_changes, host_ports, proxy_warnings
from appswitch.switch.queries.view import Row, View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.programs import selection
from appswitch.switch.supervisor.programs.confirmations import Confirmations, Unconfirmed
from appswitch.table.store import Table
from appswitch.trap.options import DENY, ProgramOptions

log = logging.getLogger("appswitch.supervisor")

#: The maximum number of profiles that the reply to a change names.
_MAX_NAMED = 5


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

        def change(entries: list[ProgramEntry]) -> list[ProgramOptions]:
            lists = _changed_lists(entries, request)
            return [replace(entry.options, egress_allow=text) for entry, text in zip(entries, lists, strict=True)]

        self._change(client, request.target, change, with_warnings=not request.remove)

    def set_access(self, client: ControlClient, request: SetOutsideAccess) -> None:
        """Like `handle`, but replace the lists, and the host ports too."""
        try:
            text, ports = allow_list.normalize(request.entries), host_ports.parse(request.host_ports)
        except ValueError as error:
            raise SwitchError(f"a list of destinations or host ports {error}") from None

        def change(entries: list[ProgramEntry]) -> list[ProgramOptions]:
            if ports and any(entry.container for entry in entries):
                raise SwitchError("a container cannot have host ports: reach the machine by its address")
            return [replace(entry.options, egress_allow=text or allow_list.NONE, host_port=ports) for entry in entries]

        self._change(client, request.target, change, with_warnings=True)

    def _change(
        self,
        client: ControlClient,
        target: str,
        change: Callable[[list[ProgramEntry]], list[ProgramOptions]],
        *,
        with_warnings: bool,
    ) -> None:
        try:
            with closing(Table(self._context.run_dir.table)) as table:
                entries = self._select(table, client, target)
                changed = change(entries)
                lists = [options.egress_allow for options in changed]
                for text in set(lists):
                    self._context.registry.check_allow_list(text)
                for entry, options in zip(entries, changed, strict=True):
                    table.put_program(entry.number, replace(entry, options=options).record())
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        except OSError as error:
            raise SwitchError(f"cannot write the list ({error.strerror}): free space in the run directory") from None
        profiles = sorted({(entry.profile, entry.profile_user) for entry in entries if entry.profile})[:_MAX_NAMED]
        result = {  # without the lists, because it must fit into the socket's buffer
            "programs": [entry.number for entry in entries],
            "changed": changed != [entry.options for entry in entries],
            "warnings": _warnings(entries, lists) if with_warnings else [],
            "profiles": [path for path, _ in profiles],
            "profile_users": [uid for _, uid in profiles],
        }
        sent = [self._apply(entry, options, client.uid) for entry, options in zip(entries, changed, strict=True)]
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

    def _apply(self, entry: ProgramEntry, options: ProgramOptions, uid: int) -> Unconfirmed:
        """Store and send a list, even if it is unchanged: an earlier request for it may still be unconfirmed."""
        if options != entry.options:
            log.info("user %d has changed the allow list of program %d (%s)", uid, entry.number, entry.identity.label)
            entry.options = options
            self._save(entry)
        message = partial(messages.SetAllowList, entry.number, options.egress_allow, host_ports=options.host_port)
        return self._confirmations.send(entry, message)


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
