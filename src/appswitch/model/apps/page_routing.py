"""Decides where a page's request to plain `localhost` goes, if the page belongs to one of the client's own copies.

It goes to that copy, if the copy has a claim to the port. Otherwise it follows the focus, but never to another copy of
the same application.
"""

from typing import NamedTuple

from appswitch.model.apps.focus import FocusState, RankedCopy
from appswitch.model.apps.page_requests import Page
from appswitch.model.apps.url_names import SUFFIX, url_label


class PageRoute(NamedTuple):
    """A request that must not follow the focus. `name` is in its page's URL, and `copy` is None while that is down."""

    name: str
    copy: RankedCopy | None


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

    def _name_of(self, host: str, uid: int) -> str | None:
        """Return the name of the user's running or stopped copy that has this host in its URLs, or None."""
        if (name := self._names.name_for(host, self._names, lambda: uid)) is not None:
            return name if (uid, name) in self._copies else None
        domain = host.removesuffix(SUFFIX)
        while domain and (uid, url_label(domain)) not in self._stopped:
            domain = domain.partition(".")[2]
        return self._stopped[uid, url_label(domain)] if domain else None

    def _may_be_copy_of(self, other: RankedCopy, name: str, page_port: int) -> bool:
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


def _claims(copy: RankedCopy, host_port: int) -> bool:
    return any(place.by_host and place.host_port == host_port for place in copy.places)


def _last_label(name: str) -> str:
    return name.rpartition(".")[2]
