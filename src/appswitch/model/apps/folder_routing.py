"""Decides which copy the machine's `localhost` leads to for a client, by that client's working folder.

A *checkout* is the root of a repository's main folder or of one of its worktrees. For example, `shop` runs in /src/shop
and has opened port 8000, and git also knows /src/fix. A client in /src/shop/tests then reaches `shop`. One in /src/fix
reaches the copy that runs there, and is refused while there is none. A client anywhere else follows the focus.
If a second clone runs as another application with the same port, its folder counts in the same way.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from appswitch.model.apps.focus import FocusState, RankedCopy

#: The processes that connect for Chromium and Electron, for Firefox, and for WebKit.
_BROWSER = re.compile(
    r"--utility-sub-type=network\.mojom\.NetworkService|^(?:[^\0]*/)?"
    r"(?:firefox[\w.-]*|librewolf[\w-]*|waterfox[\w-]*|floorp[\w-]*|zen(?:-bin)?|WebKitNetworkProcess)(?:\0|$)"
)
#: The options with which Playwright, Puppeteer, Selenium and Cypress start a browser.
_DRIVEN = re.compile(
    r"[\0 ]--?(?:headless|enable-automation|test-type|remote-debugging-pipe|remote-debugging-port=0|marionette"
    r"|juggler-pipe|inspector-pipe|automation)\b"
)


class ClientFolder(NamedTuple):
    """What is known of a client's working folder. `path` is "" if that is to have no effect.

    If the client has closed its socket before it was found, `suspects` has the folders in which it may have been.
    """

    path: str = ""
    suspects: frozenset[str] = frozenset()


class FolderRoute(NamedTuple):
    """A client that must not follow the focus. `copy` is None while none runs in its `checkout`."""

    checkout: str
    copy: RankedCopy | None


#: The running copies of one user in each checkout, by the checkout's root.
_CopiesByCheckout = dict[str, list[RankedCopy]]


def _contested_ports(state: FocusState) -> dict[int, dict[int, _CopiesByCheckout]]:
    """Return the copies at each port at which a user has several checkouts, by that port and then by the user."""
    applications: dict[tuple[int, str], list[RankedCopy]] = {}
    for copy in state.copies:
        if copy.checkouts:
            applications.setdefault((copy.uid, copy.application), []).append(copy)
    claims: dict[tuple[int, int], _CopiesByCheckout] = {}
    for (uid, _), copies in applications.items():
        roots = {root for copy in copies for root in copy.checkouts}
        for port in {place.host_port for copy in copies for place in copy.places if place.by_host}:
            by_root = claims.setdefault((port, uid), {})
            for root in roots:
                by_root.setdefault(root, []).extend(copy for copy in copies if copy.checkouts[0] == root)
    contested: dict[int, dict[int, _CopiesByCheckout]] = {}
    for (port, uid), by_root in claims.items():
        if len(by_root) > 1:
            contested.setdefault(port, {})[uid] = by_root
    return contested


class FolderRoutes:
    """The decisions for one state of the focus."""

    def __init__(self, state: FocusState) -> None:
        self._copies = _contested_ports(state)
        self._ranks = {copy.key: rank for rank, copy in enumerate(state.copies)}
        self._winners = state.winners()

    def has_port(self, host_port: int) -> bool:
        """Return whether the folder matters for any user's clients at this port."""
        return host_port in self._copies

    def checkouts(self, host_port: int, uid: int) -> list[str]:
        """Return the checkouts that matter for a user's client. Without any, nobody needs to look for it."""
        return list(self._copies.get(host_port, {}).get(uid, ()))

    def route(self, folder: ClientFolder, host_port: int, uid: int) -> FolderRoute | None:
        """Return the route of a user's client, or None if it follows the focus."""
        by_root = self._copies.get(host_port, {}).get(uid, {})
        if (root := deepest(by_root, folder.path)) is None:
            return None

        def order(copy: RankedCopy) -> tuple[bool, int]:
            return not any(place.host_port == host_port for place in copy.places), self._ranks[copy.key]

        return FolderRoute(root, min(by_root[root], key=order, default=None))

    def is_doubtful(self, folder: ClientFolder, host_port: int, uid: int) -> bool:
        """Return whether a client that was not found may have been meant for another copy than the focused one."""
        routes = (self.route(ClientFolder(path), host_port, uid) for path in folder.suspects)
        return any(route and route.copy is not self._winners.get((uid, host_port)) for route in routes)


def as_text(path: str) -> str:
    """Return a path in the form in which it is compared. The table cannot store the bytes that are not UTF-8."""
    return path.encode(errors="backslashreplace").decode()


def deepest(roots: Iterable[str], folder: str) -> str | None:
    """Return the deepest of these folders that is or contains `folder`."""
    return max((root for root in roots if f"{folder}/".startswith(f"{root}/")), key=len, default=None)


def is_browser(arguments: Sequence[str]) -> bool:
    """Return whether a process with this command line connects for a browser."""
    return _BROWSER.search("\0".join(arguments)) is not None


def is_driven(arguments: Sequence[str]) -> bool:
    """Return whether a test has started a browser with this command line. Chromium rewrites it with spaces."""
    return _DRIVEN.search("\0".join(arguments)) is not None
