"""Forwards the connections to local servers, and resets one as soon as an outside page sends a request on it.

A reset looks like a closed port to the page. A connection that carries no HTTP/1, such as one of TLS, passes unchecked.
"""

import _socket
import asyncio
import socket
from collections.abc import Callable, Collection
from contextlib import suppress

from appswitch.features.apps.browse import connections, pages, requests
from appswitch.features.apps.browse.connections import Connector
from appswitch.features.apps.browse.requests import Headers
from appswitch.features.apps.browse.socks import SocksTarget
from appswitch.linux.events.timers import Timers
from appswitch.linux.sockets import splice, tcp_queues
from appswitch.linux.sockets.tcp import END_AT_CLOSE, has_failed
from appswitch.model.options.proxy import authority
from appswitch.util.limits.bounded_dict import BoundedDict

#: Beyond this number, the oldest outside host is forgotten, and is then judged by its current address.
_MAX_OUTSIDE_HOSTS = 1 << 16
_MAX_SERVERS = 1024
_RESPONSE_START = b"HTTP/1."


class _RefusedRequest(Exception):
    """Raised for a request that must not reach the server, or whose end cannot be found."""


class PageGuard:
    """Knows which hosts are local. `own_addresses` has the copy's virtual IP, which may be of any range."""

    def __init__(
        self,
        connector: Connector,
        own_addresses: Collection[str],
        trusted_hosts: Collection[str],
        report: Callable[[str], None],
    ) -> None:
        self._connector = connector
        self._own_addresses = own_addresses
        self._trusted_hosts = trusted_hosts
        self._report = report
        #: The hosts that were reached outside. Their pages stay outside ones, even if their names are rebound.
        self._outside_hosts = BoundedDict[str, None](_MAX_OUTSIDE_HOSTS)
        #: The servers that a local page which hides its address has named, as Django's do a bundler's.
        self.embedded_servers = BoundedDict[tuple[str, int], None](_MAX_SERVERS)
        #: The local servers that the window has reached.
        self.reached_servers = BoundedDict[tuple[str, int], None](_MAX_SERVERS)

    def is_local(self, host: str, address: str) -> bool:
        """Return whether a host that has this address is local."""
        is_own = address in self._own_addresses
        return is_own or pages.is_local_name(host.removesuffix(".")) or pages.is_local_address(address)

    def note_outside(self, host: str) -> None:
        """Remember that the window has connected to a host outside."""
        self._outside_hosts[host.removesuffix(".")] = None

    async def admits(self, headers: Headers, to: SocksTarget) -> bool:
        """Return whether a request may go to a local server, and report it if not."""
        host = to.host.removesuffix(".")
        if host in self._outside_hosts and host not in self._trusted_hosts:
            self._report(pages.rebinding_refusal(host))
            return False
        page = pages.page_to_check(headers)
        if page == pages.UNNAMED and pages.is_passive(headers) and (host, to.port) in self.embedded_servers:
            return True
        if page is None or page == host or page in self._trusted_hosts or await self._is_local_page(page):
            return True
        self._report(pages.refusal(page, authority(*to)))
        return False

    async def _is_local_page(self, host: str) -> bool:
        if host == pages.UNNAMED or host in self._outside_hosts:
            return False
        if pages.is_local_name(host):
            return True
        addresses = await self._connector.look_up(host)
        return bool(addresses) and self.is_local(host, addresses[0])


class GuardedConnection:
    """A client and its local server. `data` is what the client has sent already. The caller closes the sockets."""

    def __init__(
        self, guard: PageGuard, to: SocksTarget, client: _socket.socket, server: _socket.socket, data: bytes
    ) -> None:
        self._guard = guard
        self._to = to
        self._client = client
        self._server = server
        self._data = data

    async def run(self, splices: splice.Splices) -> None:
        """Forward both streams until they have ended, or one has failed. Raises OSError."""
        splice.prepare(self._server)
        self._guard.reached_servers[self._to] = None
        with suppress(OSError, _RefusedRequest):  # also as the members of a group
            async with asyncio.TaskGroup() as group:
                group.create_task(self._forward_requests())
                group.create_task(self._forward_responses(splices))
        await self._await_delivery(splices.loop)

    async def _forward_responses(self, splices: splice.Splices) -> None:
        is_hiding_page = False
        while data := await connections.receive(self._server):
            if data.startswith(_RESPONSE_START):
                is_hiding_page = pages.hides_address(data)
            for server in pages.loopback_servers(data) if is_hiding_page else ():
                self._guard.embedded_servers[server] = None
            await connections.send(self._client, data)
            if len(data) == connections.RECEIVE_SIZE and not is_hiding_page:
                await self._forward_download(splices)
        _forward_end(self._server, self._client)

    async def _forward_download(self, splices: splice.Splices) -> None:
        """Pass the rest of a long response on without copying it, until the next response begins."""
        while await connections.peek(self._server, len(_RESPONSE_START)) not in (b"", _RESPONSE_START):
            if not await connections.move(self._server, self._client, splices):
                return
            await asyncio.sleep(0)  # if both peers keep up, the other connections would never get their turn

    async def _forward_requests(self) -> None:
        try:
            await self._check_requests()
            while self._data or await self._receive():
                await self._pass(len(self._data))
            _forward_end(self._client, self._server)
        except ValueError:
            raise _RefusedRequest from None
        except OSError:
            if not has_failed(self._server):  # otherwise its last response, such as a 413, is still to be forwarded
                raise

    async def _check_requests(self) -> None:
        """Pass requests on until the stream ends, or continues with another protocol."""
        may_be_other = True
        while self._data or await self._receive():
            if empty_lines := len(self._data) - len(self._data.lstrip(b"\r\n")):
                await self._pass(empty_lines)
            elif may_be_other and not await self._read_until(requests.is_request):
                return
            else:
                size = await self._read_until(requests.head_size)
                headers = requests.headers_of(self._data[:size])
                if not await self._guard.admits(headers, self._to):
                    raise _RefusedRequest
                may_be_other = requests.may_change_protocol(headers)
                body_size = requests.body_size(headers)
                await self._pass(size + (body_size or 0))
                if body_size is None:
                    await self._pass_chunks()

    async def _pass_chunks(self) -> None:
        while size := requests.chunk_size(await self._pass_line()):
            await self._pass(size)
            await self._pass_line()
        while (await self._pass_line()).strip():  # the trailers
            pass

    async def _pass_line(self) -> bytes:
        size = await self._read_until(requests.line_size)
        line = self._data[:size]
        await self._pass(size)
        return line

    async def _pass(self, size: int) -> None:
        """Send the client's next `size` bytes to the server."""
        while size:
            if not self._data and not await self._receive():
                raise _RefusedRequest
            data, self._data = self._data[:size], self._data[size:]
            size -= len(data)
            await connections.send(self._server, data)

    async def _read_until[T](self, parser: Callable[[bytes], T | None]) -> T:
        """Receive until the parser has a result, and return that."""
        while (result := parser(self._data)) is None:
            if len(self._data) > requests.MAX_HEAD_SIZE or not await self._receive():
                raise _RefusedRequest
        return result

    async def _receive(self) -> bool:
        """Add to the client's data. Return False at the end of its stream."""
        data = await connections.receive(self._client)
        self._data += data
        return bool(data)

    async def _await_delivery(self, timers: Timers) -> None:
        """Wait until the peers have what was sent to them, because a reset would discard it."""
        socks = [sock for sock in (self._client, self._server) if tcp_queues.has_unsent_data(sock)]
        delivered = asyncio.Event()

        def remaining() -> int:
            return sum(tcp_queues.unacknowledged(sock) for sock in socks if not has_failed(sock))

        splice.Linger(timers, remaining, may_expire=lambda: True, done=lambda _: delivered.set()).check()
        await delivered.wait()


def _forward_end(source: _socket.socket, destination: _socket.socket) -> None:
    """Pass the end of a stream on, unless a failure has cut that stream. Raises OSError."""
    if tcp_queues.is_truncated(source):
        raise ConnectionResetError
    destination.shutdown(socket.SHUT_WR)
    destination.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, END_AT_CLOSE)
