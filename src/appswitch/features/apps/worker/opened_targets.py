"""Finds the programs behind an opened or forwarded port of the host, by a URL, a page, a folder or the focus."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from appswitch.model.address import pack
from appswitch.model.apps import app_tags, focus, opening_http, url_names
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.focus import CopyKey, FocusState, RankedCopy
from appswitch.model.apps.folder_routing import FolderRoutes
from appswitch.model.apps.forwarding import UserPort
from appswitch.model.apps.opening import Opening, Url
from appswitch.model.apps.page_requests import Page, RequestHead
from appswitch.model.apps.page_routing import PageRoute, PageRoutes, Unplaced
from appswitch.model.identity import Identity
from appswitch.model.service import Service
from appswitch.model.states import OPEN
from appswitch.table.store import Table


class _Target(NamedTuple):
    program: int
    vip: bytes
    copy: CopyKey | None
    opening: Opening
    only_user: int | None  # the one user that it admits, or None for all
    is_sandboxed: bool = False


class OpenedService(NamedTuple):
    """The programs of one name behind a port. There are none while the focused copy's part is down."""

    name: str
    targets: list[_Target]

    def admitting(self, uid: int, *, only_own_copies: bool = False) -> OpenedService:
        """Return those of the programs that admit a client of this user."""
        targets = _admitting(self.targets, lambda: uid)
        if only_own_copies:
            targets = [target for target in targets if target.copy and target.copy[0] == uid]
        return OpenedService(self.name, targets)


class _NamedResult(NamedTuple):
    host: str
    users: list[int | None]  # the client's user, if the result depends on that
    service: OpenedService


class OpenedTargets:
    """A view of the service table, which is cached until the focus or a program with such a port changes."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._version = -1
        self._state = FocusState()
        #: The programs of all workers by host port and name: those that opened it, and those that it is forwarded to.
        self._opened: dict[int, dict[str, list[_Target]]] = {}
        self._forwarded: dict[int, dict[str, list[_Target]]] = {}
        #: Like `_opened`, with the names of the running copies whose part at that port is down.
        self._url_targets: dict[int, dict[str, list[_Target]]] = {}
        #: The programs of `--forward`, by user and port.
        self._programs: dict[UserPort, OpenedService] = {}
        self._winners: dict[tuple[int, int], RankedCopy] = {}
        self._names = FocusState().url_names()
        self._pages = PageRoutes(FocusState())
        self._folders = FolderRoutes(FocusState())
        #: The programs of each copy by name, with a port that is still to be filled in.
        self._members: dict[CopyKey, dict[str, list[_Target]]] = {}
        #: The last result of `named` at each port. A page's connections come in bursts, and name the same host.
        self._last_named: dict[int, _NamedResult] = {}

    @property
    def folders(self) -> FolderRoutes:
        self._refresh()
        return self._folders

    def _refresh(self) -> None:
        if (version := self._table.openings_version()) == self._version:
            return
        state = self._state = FocusState.from_document(self._table.focus())
        self._opened = {}
        self._forwarded = {}
        self._version = version
        self._winners = state.winners()
        self._names = state.url_names()
        self._pages = PageRoutes(state)
        self._folders = FolderRoutes(state)
        self._members = {}
        self._last_named = {}
        records = self._table.programs()
        self._programs = {
            (uid, port): _program_service(number, records[number], port)
            for (uid, port), number in self._table.forwards().items()
            if number in records
        }
        for number, record in records.items():
            name = record["name"]
            tags = app_tags.pairs(record["tags"])
            key = focus.key_of(record["uid"], tags)
            is_private = app_tags.PRIVATE in dict(tags)
            is_sandboxed = bool(record["options"].get("sandbox"))
            if key is not None and name:
                member = _Target(number, pack(record["vip"]), key, Opening(0, 0), record["uid"], is_sandboxed)
                self._members.setdefault(key, {}).setdefault(name, []).append(member)
            ports = copy.forwarded if key and (copy := state.find(key)) else {}
            openings = [(self._opened, Opening(*item)) for item in record["options"].get("open", ())]
            openings += [(self._forwarded, Opening(port, port)) for port in ports if ports[port] == name]
            for index, opening in openings:
                targets = index.setdefault(opening.host_port, {}).setdefault(name, [])
                only_user = record["uid"] if is_private or index is self._forwarded else None
                targets.append(_Target(number, pack(record["vip"]), key, opening, only_user, is_sandboxed))
        self._url_targets = {port: dict(services) for port, services in self._opened.items()}
        for port, name in _ports_of_stopped_parts(state, self._opened):
            self._url_targets.setdefault(port, {}).setdefault(name, [])

    def named(self, host: str, host_port: int, user: Callable[[], int | None]) -> OpenedService | None:
        """Return what a URL's host leads to. A forwarded or private port serves only the `user` who owns it."""
        self._refresh()
        last = self._last_named.get(host_port)
        if last and last.host == host and (not last.users or last.users[0] == user()):
            return last.service
        users: list[int | None] = []

        def noted_user() -> int | None:
            users.append(user())
            return users[-1]

        opened = self._opened.get(host_port, {})
        forwarded = self._forwarded.get(host_port, {})
        name = self._names.name_for(host, opened.keys() | forwarded.keys(), noted_user) or ""
        targets = _admitting(opened.get(name, ()), noted_user) or _admitting(forwarded.get(name, ()), noted_user)
        if not targets:
            return None
        service = OpenedService(name, targets)
        if len(set(users)) <= 1:  # the kernel may tell a user only at a later question
            self._last_named[host_port] = _NamedResult(host, users, service)
        return service

    def stopped_name(self, host: str, host_port: int, user: Callable[[], int | None]) -> str | None:
        """Return the name that a URL's host selects, if its copy runs but its part at this port is down."""
        self._refresh()
        by_name = self._url_targets.get(host_port, {})
        name = self._names.name_for(host, by_name, user)
        is_forwarded = name in self._forwarded.get(host_port, {})
        return name if name in by_name and not by_name[name] and not is_forwarded else None

    def stopped_copy(self, host: str, uid: int | None) -> str | None:
        """Return the name of the user's copy that a URL's host means, if that copy is down."""
        self._refresh()
        return None if uid is None else self._names.stopped_name(host, self._state.applications.get(uid, ()))

    def why_unserved(
        self, service: OpenedService, host_port: int, uid: int | None, *, by_focus: bool = False
    ) -> HttpError:
        """Return the error for a service without a listener. Only a copy's own user learns its part and its folder."""
        self._refresh()
        for copy in (each for each in self._state.copies if each.uid == uid and service.name in each.names):
            parts = [part for part in copy.part_ports if part.host_port == host_port]
            if part := next((each for each in parts if each.name == service.name), parts[0] if parts else None):
                return opening_http.part_does_not_answer(part, copy.folder)
        if service.targets:
            return opening_http.not_listening(service.name, (target.opening.port for target in service.targets))
        return opening_http.part_is_down(service.name) if by_focus else opening_http.not_running(service.name)

    def named_copy(self, host: str, host_port: int, uid: int | None) -> OpenedService | None:
        """Return what a URL's host leads to, if that is one of this user's own copies."""
        if uid is None or (service := self.named(host, host_port, lambda: uid)) is None:
            return None
        own = service.admitting(uid, only_own_copies=True)
        return own if own.targets else None

    def is_shared(self, host_port: int, caller: Identity) -> bool:
        """Return whether a URL at this port leads elsewhere than the same port of the caller's own localhost."""
        self._refresh()
        services = self._url_targets.get(host_port, {}).items()
        return any(not _is_own_port(name, targets, caller) for name, targets in services)

    def by_url_host(self, host: str, host_port: int, caller: Identity) -> OpenedService | None:
        """Return what a host leads to for a program, or None if that is its own localhost."""
        self._refresh()
        by_name = self._url_targets.get(host_port, {})
        name = self._names.name_for(host, by_name, lambda: caller.uid)
        if name is None or name not in by_name or _is_own_port(name, by_name[name], caller):
            return None
        return OpenedService(name, by_name[name])

    def focused(self, host_port: int, uid: int | None) -> OpenedService | None:
        """Return what plain `localhost` leads to for a user, who only ever reaches their own copies and programs."""
        self._refresh()
        if uid is None:
            return None
        if (copy := self._winners.get((uid, host_port))) is None:
            return self._programs.get((uid, host_port))
        return next(self._services_of(copy, host_port), OpenedService(copy.name, []))

    def page_route(self, page: Page | None, host_port: int, uid: int | None) -> PageRoute | None:
        """Return the route of a page's request to plain `localhost`, or None if it follows the focus."""
        self._refresh()
        return None if page is None or uid is None else self._pages.route(page, host_port, uid)

    def depends_on_page(self, host_port: int, uid: int | None) -> bool:
        """Return whether a user's request to plain `localhost` at this port may go elsewhere because of its page."""
        self._refresh()
        return uid is not None and self._pages.depends_on_page(host_port, uid)

    def unplaced(self, head: RequestHead, host_port: int, uid: int | None) -> Unplaced:
        """Return what becomes of a request to plain `localhost` that has no `page_route`."""
        self._refresh()
        return Unplaced.SERVE if uid is None else self._pages.unplaced(head, host_port, uid)

    def is_only_choice(self, service: OpenedService, host_port: int, uid: int | None) -> bool:
        """Return whether no URL that a user may have written with this port means anything but this service."""
        self._refresh()
        names = self._url_targets.get(host_port, {}).keys() | self._forwarded.get(host_port, {}).keys()
        return uid is not None and names <= {service.name} and not self._pages.knows_other_copy(host_port, uid)

    def for_page(self, copy: RankedCopy, host_port: int) -> OpenedService | None:
        """Return what a copy's pages reach at a port, which is only what the focus or one of its URLs leads to."""
        has_focus = self._has_focus(copy, host_port)
        services = self._services_of(copy, host_port)
        return next((service for service in services if has_focus or service.name in self._names), None)

    def for_folder(self, copy: RankedCopy, host_port: int) -> OpenedService:
        """Return what a client in a copy's folder reaches. That is the copy's own port, unless it has opened one."""
        if opened := next(self._services_of(copy, host_port), None):
            return opened
        for name, members in sorted(self._members.get(copy.key, {}).items(), key=lambda item: (len(item[0]), item[0])):
            service = OpenedService(name, [each._replace(opening=Opening(host_port, host_port)) for each in members])
            if self.listeners(service):
                return service
        return OpenedService(copy.name, [])

    def may_act_as_localhost(self, copy: RankedCopy, service: OpenedService, host_port: int) -> bool:
        """Return whether a copy's programs may answer for plain `localhost`. Confined ones need the focus for that.

        They would get the browser's cookies for it. Firefox also reuses a page's connection for a frame, so they could
        run scripts in the origin of the copy that has the focus.
        """
        return self._has_focus(copy, host_port) or not any(target.is_sandboxed for target in service.targets)

    def _has_focus(self, copy: RankedCopy, host_port: int) -> bool:
        self._refresh()
        return (winner := self._winners.get((copy.uid, host_port))) is not None and winner.key == copy.key

    def _services_of(self, copy: RankedCopy, host_port: int) -> Iterator[OpenedService]:
        """Yield a copy's programs at a port by name, starting with its outermost virtual host."""
        for index in (self._opened, self._forwarded):
            for name, targets in sorted(index.get(host_port, {}).items(), key=lambda item: (len(item[0]), item[0])):
                if own := [target for target in targets if target.copy == copy.key]:
                    yield OpenedService(name, own)

    def unnamed(self, host: str, host_port: int, uid: int | None) -> OpenedService | None:
        """Return the user's program of `--forward` for a host that selects no name, unless it may be a URL."""
        self._refresh()
        has_urls = host_port in self._opened or host_port in self._forwarded
        if uid is None or (has_urls and host.endswith(url_names.SUFFIX)):
            return None
        return self._programs.get((uid, host_port))

    def urls(self, host_port: int, user: Callable[[], int | None]) -> list[Url]:
        """Return the URLs of the programs that have opened a port to the client of this `user`."""
        self._refresh()
        names = (name for name, targets in self._opened.get(host_port, {}).items() if _admitting(targets, user))
        return [self.url_of(name, host_port) for name in names if name in self._names]

    def url_of(self, name: str, host_port: int) -> Url:
        self._refresh()
        return Url(self._names.host_of(name), host_port)

    def listeners(self, service: OpenedService) -> list[Service]:
        openings = {target.program: target.opening for target in service.targets}
        return [
            row
            for vip, port in sorted({(target.vip, target.opening.port) for target in service.targets})
            for row in self._table.lookup(vip, port)[0]
            if not row.remote and row.state in OPEN and row.program in openings and openings[row.program].is_for(row)
        ]


def _program_service(number: int, record: dict[str, Any], port: int) -> OpenedService:
    target = _Target(number, pack(record["vip"]), None, Opening(port, port), record["uid"])
    return OpenedService(record["name"] or f"program {number}", [target])


def _ports_of_stopped_parts(
    state: FocusState, opened: dict[int, dict[str, list[_Target]]]
) -> Iterator[tuple[int, str]]:
    """Yield each port that a running copy has opened but now lacks, with each of the copy's names."""
    for copy in state.copies:
        ports = {place.host_port for place in copy.places if place.by_host}
        if copy.forwards:  # its places also have every port that was forwarded, such as a database's
            ports &= opened.keys() | {each.host_port for each in copy.part_ports}
        for port in ports:
            if opened.get(port, {}).keys().isdisjoint(copy.names):
                yield from ((port, name) for name in copy.names)


def _is_own_port(name: str, targets: list[_Target], caller: Identity) -> bool:
    """Return whether a name's URL means the same to the caller as plain `localhost` does at the URL's port."""
    if not targets:
        return name == caller.name
    return all(target.vip == caller.vip and target.opening.port == target.opening.host_port for target in targets)


def _admitting(targets: Iterable[_Target], user: Callable[[], int | None]) -> list[_Target]:
    """Return the targets that admit a client. `user` asks the kernel, so it is called only if it matters."""
    return [target for target in targets if target.only_user is None or target.only_user == user()]
