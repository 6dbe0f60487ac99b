"""Chooses the service that a client of an opened or forwarded port has asked for, or the answer that it gets instead.

A URL's host selects a program by name, and a request to plain `localhost` selects the copy of its page
(`model/apps/page_routing.py`). Every other client gets the service that `default` returns.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from appswitch.features.apps.worker.opened_clients import OpenedClient
from appswitch.features.apps.worker.opened_targets import OpenedService, OpenedTargets
from appswitch.features.apps.worker.page_reports import PageReports
from appswitch.model.apps import opening_http
from appswitch.model.apps.opening import Url
from appswitch.model.apps.opening_http import HttpError
from appswitch.model.apps.page_requests import Page
from appswitch.model.apps.page_routing import PageRoute, Unplaced


class Destination(NamedTuple):
    service: OpenedService
    #: The client has named neither a URL nor a page's copy, so a browser must reconnect when the focus moves.
    is_default: bool = False
    #: The next request on the connection could belong to another copy.
    is_for_one_request: bool = False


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
        return self._targets.focused(client.host_port, self._user(client))

    def choose(self, client: OpenedClient) -> Destination | HttpError:
        if client.host and not opening_http.is_plain(client.host):
            return self._by_url(client)
        page = client.head.page
        if page and (route := self._targets.page_route(page, client.host_port, self._user(client))):
            return self._by_page(client, page, route)
        return self._by_default(client)

    def _by_url(self, client: OpenedClient) -> Destination | HttpError:
        if client.is_tls:
            service = self._targets.named_copy(client.host, client.host_port, self._user(client))
        else:
            service = self._targets.named(client.host, client.host_port, partial(self._user, client))
        service = service or self._targets.unnamed(client.host, client.host_port, self._user(client))
        return Destination(service) if service else self._error_without_service(client)

    def _by_page(self, client: OpenedClient, page: Page, route: PageRoute) -> Destination | HttpError:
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
            return Destination(service)
        if service == self.default(client):
            return self._by_default(client)
        url = self._targets.url_of(service.name, client.host_port)
        return opening_http.to_own_copy(route.name, f"{url}{client.head.navigates_to}")

    def _by_default(self, client: OpenedClient) -> Destination | HttpError:
        head, uid = client.head, self._user(client)
        service = self.default(client) or self._targets.unnamed(client.host, client.host_port, uid)
        if service is None:
            return self._error_without_service(client)
        verdict = self._targets.unplaced(head, client.host_port, uid)
        if verdict is Unplaced.REFUSE:
            link = f"{Url(client.host, client.host_port)}{head.navigates_to}" if head.is_link else None
            return opening_http.page_is_unknown(service.name, link)
        return Destination(service, is_default=True, is_for_one_request=verdict is Unplaced.SERVE_ONCE)

    def _error_without_service(self, client: OpenedClient) -> HttpError:
        user = partial(self._user, client)
        if not client.is_tls and (name := self._targets.stopped_name(client.host, client.host_port, user)):
            return opening_http.not_running(name)
        return opening_http.unknown_host(client.host, self._targets.urls(client.host_port, user))
