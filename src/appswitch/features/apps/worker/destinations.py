"""Chooses the service that a client of an opened or forwarded port has asked for, or the answer that it gets instead.

A URL's host selects a program by name, and a request to plain `localhost` selects the copy of its page
(`model/apps/page_routing.py`). Every other client gets the service that `default` returns: the copy of its working
folder (`model/apps/folder_routing.py`), or else the one that has the focus.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch.features.apps.worker.opened_clients import OpenedClient
from appswitch.features.apps.worker.opened_targets import OpenedService, OpenedTargets
from appswitch.features.apps.worker.page_reports import PageReports
from appswitch.model.apps import opening_http
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.folder_routing import FolderRoute
from appswitch.model.apps.opening import Url
from appswitch.model.apps.page_requests import Page
from appswitch.model.apps.page_routing import PageRoute, Unplaced

#: What `appswitch flows` says about a client that was looked for.
_BY_FOLDER, _BY_FOCUS = "the client works in this copy's folder", "this copy has the focus"
_NOT_RUNNING = "no copy runs in the client's folder"
_NOT_FOUND = "the client had closed before its folder was found"


class ClientDestination(NamedTuple):
    service: OpenedService
    #: The client follows the focus, so a browser must reconnect when that moves.
    is_default: bool = False
    #: The next request on the connection could belong to another copy.
    is_for_one_request: bool = False
    #: Why this copy was chosen, if the client's folder mattered.
    reason: str | None = None


class FolderRefusal(NamedTuple):
    """The refusal of a client whose folder has no running copy, or is unknown. `reason` is for its flow."""

    error: HttpError
    reason: str
    has_lost_data: bool = False


class Destinations:
    """`user` returns the owner of a client's socket. It asks the kernel, so it is called only if that matters."""

    def __init__(
        self, targets: OpenedTargets, page_reports: PageReports, user: Callable[[OpenedClient], int | None]
    ) -> None:
        self._targets = targets
        self._page_reports = page_reports
        self._user = user

    def default(self, client: OpenedClient) -> OpenedService | None:
        """Return what plain `localhost` leads to for a client that names no copy. Nothing else decides that."""
        if (route := self._folder_route(client)) is None:
            return self._targets.focused(client.host_port, self._user(client))
        return self._targets.for_folder(route.copy, client.host_port) if route.copy else OpenedService("", [])

    def checkouts(self, client: OpenedClient) -> list[str]:
        """Return the folders in which a client would not follow the focus. Without any, its own does not matter."""
        folders = self._targets.folders
        if not folders.has_port(client.host_port) or (uid := self._user(client)) is None:
            return []
        return folders.checkouts(client.host_port, uid)

    def _folder_route(self, client: OpenedClient) -> FolderRoute | None:
        if client.folder is None or client.uid is None:
            return None
        return self._targets.folders.route(client.folder, client.host_port, client.uid)

    def choose(self, client: OpenedClient) -> ClientDestination | HttpError | FolderRefusal:
        if client.host and not opening_http.is_plain(client.host):
            return self._by_url(client)
        page = client.head.page
        if page and (route := self._targets.page_route(page, client.host_port, self._user(client))):
            return self._by_page(client, page, route)
        return self._by_default(client)

    def _by_url(self, client: OpenedClient) -> ClientDestination | HttpError:
        if client.is_tls:
            service = self._targets.named_copy(client.host, client.host_port, self._user(client))
        else:
            service = self._targets.named(client.host, client.host_port, partial(self._user, client))
        service = service or self._targets.unnamed(client.host, client.host_port, self._user(client))
        return ClientDestination(service) if service else self._error_without_service(client)

    def _by_page(
        self, client: OpenedClient, page: Page, route: PageRoute
    ) -> ClientDestination | HttpError | FolderRefusal:
        """Choose the page's copy. A navigation gets there by a redirect, unless `localhost` leads there anyway.

        Its response would otherwise become a page at plain `localhost`, whose own requests go to another copy, and
        which can read what the browser has stored for that one.
        """
        if route.copy is None:
            return opening_http.page_is_down(route.name)
        self._page_reports.report(route.copy, page.port, client.host_port)
        if (service := self._targets.for_page(route.copy, client.host_port)) is None:
            return opening_http.page_lacks_port(route.name, client.host_port)
        if not self._targets.may_act_as_localhost(route.copy, service, client.host_port):
            return opening_http.page_is_confined(route.name)
        if not client.head.navigates_to:
            return ClientDestination(service)
        if service == self.default(client):
            return self._by_default(client)
        url = self._targets.url_of(service.name, client.host_port)
        return opening_http.to_own_copy(route.name, f"{url}{client.head.navigates_to}")

    def _by_default(self, client: OpenedClient) -> ClientDestination | HttpError | FolderRefusal:
        head, uid = client.head, self._user(client)
        route = self._folder_route(client)
        if route and route.copy is None:
            return FolderRefusal(opening_http.folder_is_down(route.checkout), _NOT_RUNNING)
        if (
            client.folder
            and uid is not None
            and self._targets.folders.is_doubtful(client.folder, client.host_port, uid)
        ):
            return FolderRefusal(
                HttpError(503, f"This was not delivered: {_NOT_FOUND}."), _NOT_FOUND, has_lost_data=True
            )
        service = self.default(client) or self._targets.unnamed(client.host, client.host_port, uid)
        if service is None:
            return self._error_without_service(client)
        verdict = self._targets.unplaced(head, client.host_port, uid)
        if verdict is Unplaced.REFUSE:
            link = f"{Url(client.host, client.host_port)}{head.navigates_to}" if head.is_link else None
            return opening_http.page_is_unknown(service.name, link)
        reason = None if client.folder is None else _BY_FOLDER if route else _BY_FOCUS
        return ClientDestination(service, route is None, verdict is Unplaced.SERVE_ONCE, reason)

    def _error_without_service(self, client: OpenedClient) -> HttpError:
        user = partial(self._user, client)
        if not client.is_tls and (name := self._targets.stopped_name(client.host, client.host_port, user)):
            return self._targets.why_unserved(OpenedService(name, []), client.host_port, user())
        if not client.is_tls and (name := self._targets.stopped_copy(client.host, user())):
            return opening_http.copy_is_down(name)
        return opening_http.unknown_host(client.host, self._targets.urls(client.host_port, user))
