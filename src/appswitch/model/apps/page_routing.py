"""Decides where a page's request to plain `localhost` goes, if the page belongs to one of the client's own copies.

It goes to that copy, if the copy has a claim to the port. Otherwise it follows the focus, but never to another copy of
the same application. A request that hides its page is refused while it could be that of another running copy.
"""

from enum import Enum, auto
from typing import NamedTuple

from appswitch.model.apps.focus import FocusState, RankedCopy
from appswitch.model.apps.page_requests import Page, RequestHead
from appswitch.model.apps.url_names import SUFFIX, url_label


class PageRoute(NamedTuple):
    """A request that must not follow the focus. `name` is in its page's URL, and `copy` is None while that is down."""

    name: str
    copy: RankedCopy | None


class Unplaced(Enum):
    """What becomes of a request to plain `localhost` that no page leads away from the focus."""

    SERVE = auto()
    #: It is served, but as the last of its connection, because only a connection's first request is routed.
    SERVE_ONCE = auto()
    REFUSE = auto()


class PageRoutes:
    """The decisions for one state of the focus."""

    def __init__(self, state: FocusState) -> None:
        self._applications = state.applications
        self._names = state.url_names()
        self._winners = state.winners()
        self._copies = {(copy.uid, name): copy for copy in reversed(state.copies) for name in copy.names}
        self._stopped = {
            (uid, url_label(name)): name
            for uid, names in state.applications.items()
            for name in names
            if (uid, name) not in self._copies
        }

    def route(self, page: Page, host_port: int, uid: int) -> PageRoute | None:
        """Return the route of a user's request, or None if it follows the focus."""
        winner = self._winners.get((uid, host_port))
        if winner is None or (name := self._name_of(page.host, uid)) is None:
            return None
        copy = self._copies.get((uid, name))
        if (copy and _claims(copy, host_port)) or self._may_be_copy_of(winner, name, page.port):
            return PageRoute(name, copy)
        return None

    def depends_on_page(self, host_port: int, uid: int) -> bool:
        """Return whether any page could lead a user's request away from the copy that has the focus at this port."""
        if (winner := self._winners.get((uid, host_port))) is None:
            return False
        if any(copy is not winner and copy.uid == uid and _claims(copy, host_port) for copy in self._copies.values()):
            return True
        applications = self._applications.get(uid, {})
        focused = applications.get(winner.name)
        others = (application for name, application in applications.items() if name not in winner.names)
        return any(not focused or application in ("", focused) for application in others)

    def unplaced(self, head: RequestHead, host_port: int, uid: int) -> Unplaced:
        """Decide about a user's request that has no `route`.

        A browser sends any page's links and forms over a connection that it has kept from a visit to `localhost`, so
        none may be kept while copies compete. A stopped copy's page keeps a connection of its own, and may use it for a
        request that names it.
        """
        if not head.hides_page and not head.may_be_reused:
            return Unplaced.SERVE
        if self._has_rival(host_port, uid):
            return Unplaced.REFUSE if head.hides_page else Unplaced.SERVE_ONCE
        is_doubtful = head.hides_page and head.may_be_reused and self.depends_on_page(host_port, uid)
        return Unplaced.SERVE_ONCE if is_doubtful else Unplaced.SERVE

    def knows_other_copy(self, host_port: int, uid: int) -> bool:
        """Return whether a user has a running or stopped copy besides the one that has the focus at this port."""
        winner = self._winners.get((uid, host_port))
        return winner is not None and any(name not in winner.names for name in self._applications.get(uid, ()))

    def _has_rival(self, host_port: int, uid: int) -> bool:
        """Return whether a copy runs without the focus, and has the port or is of the focused copy's application."""
        if (winner := self._winners.get((uid, host_port))) is None:
            return False
        others = (copy for copy in self._copies.values() if copy.uid == uid and copy is not winner)
        return any(_claims(copy, host_port) or self._may_be_copy_of(winner, copy.name) for copy in others)

    def _name_of(self, host: str, uid: int) -> str | None:
        """Return the name of the user's running or stopped copy that has this host in its URLs, or None."""
        if (name := self._names.name_for(host, self._names, lambda: uid)) is not None:
            return name if (uid, name) in self._copies else None
        domain = host.removesuffix(SUFFIX)
        while domain and (uid, url_label(domain)) not in self._stopped:
            domain = domain.partition(".")[2]
        return self._stopped[uid, url_label(domain)] if domain else None

    def _may_be_copy_of(self, other: RankedCopy, name: str, page_port: int | None = None) -> bool:
        """Return whether a name belongs to the same application as another copy.

        A stopped copy's stored origin may lack its application. That then counts as the same if the names end alike,
        as those of worktrees do, or if the other copy wants the page's own port too.
        """
        applications = self._applications.get(other.uid, {})
        ours, theirs = applications.get(name), applications.get(other.name)
        if ours and theirs:
            return ours == theirs
        return _last_label(ours or name) == _last_label(theirs or other.name) or _claims(other, page_port)


def notice(port: int) -> str:
    """Return the sentence that tells a user that a copy's page uses plain `localhost`."""
    return (
        f"a page of this copy uses localhost:{port}, which in an ordinary browser does not always lead to this copy: "
        "`appswitch app browse` opens a window where it does"
    )


def _claims(copy: RankedCopy, host_port: int | None) -> bool:
    return any(place.by_host and place.host_port == host_port for place in copy.places)


def _last_label(name: str) -> str:
    return name.rpartition(".")[2]
