"""What the worker knows about a client of an opened or forwarded port, until it has delivered or refused it."""

import _socket
from dataclasses import dataclass
from typing import NamedTuple

from appswitch.features.apps.worker.waiting_clients import unread
from appswitch.model.address import unpack
from appswitch.model.apps import opening, opening_http, opening_http2, opening_tls
from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.folder_routing import ClientFolder
from appswitch.model.apps.page_requests import RequestHead
from appswitch.model.service import TCP, Service
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.client_users import Endpoint
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import INGRESS

_NO_HEAD = RequestHead()


class StandIn(NamedTuple):
    """Our end of a stand-in connection, the handle of its watch, and the cookies of the service's listeners."""

    sock: _socket.socket
    handle: int
    listeners: list[int]


@dataclass(slots=True, eq=False)
class OpenedClient:
    sock: _socket.socket
    address: bytes
    port: int
    host_address: bytes
    host_port: int
    host: str = ""  # stays empty unless HTTP/1 or TLS names one, or HTTP/2 names a URL's
    head: RequestHead = _NO_HEAD  # read only for an HTTP/1 request to plain `localhost`
    is_web: bool = False  # it speaks HTTP/1 or TLS, so it may be a browser
    is_tls: bool = False
    is_http2: bool = False  # without TLS
    is_prompted: bool = False  # it has been sent `opening_http2.PROMPT`
    uid: int | None = None
    is_unknown: bool = False  # the kernel could not tell its user
    has_fin_filter: bool = True
    #: Its working folder, once that has been looked for.
    folder: ClientFolder | None = None
    #: The listener at whose full queue it waits.
    awaited: Service | None = None
    handle: int = 0  # of its watch in the event loop
    timer: int = 0
    pause_timer: int = 0
    stand_in: StandIn | None = None

    @property
    def endpoints(self) -> tuple[Endpoint, Endpoint]:
        return (self.address, self.port), (self.host_address, self.host_port)

    def addresses_at(self, row: Service) -> ConnectionAddresses:
        peer, local = opening.visible_addresses(row, self.address)
        return ConnectionAddresses(INGRESS, peer, self.port, local, row.port)

    def flow(self, service: str | None) -> Flow:
        return Flow(unpack(self.address), None, service, unpack(self.host_address), self.host_port, TCP)

    def note_protocol(self, data: bytes) -> None:
        """Record what the client's data so far says about its protocol."""
        self.is_tls = opening_tls.begins_hello(data)
        self.is_http2 = opening_http2.begins_connection(data)
        self.is_web = self.is_tls or opening_http.begins_request(data)

    def encode(self, error: HttpError) -> bytes:
        """Return an error in the client's protocol."""
        if self.is_http2:
            return opening_http2.refusal(error)
        if self.is_tls and self.host:
            return opening_tls.alert(error.status)
        return error.encode(unread(self.sock) or b"")
