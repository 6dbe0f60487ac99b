"""TLS 1.3 connections between the hosts of a secure cluster, outside the tunnel, for enrollment and ledger sync.

Each message is a MessagePack map with a 4-byte length prefix. Members present their certificates to each other. A
joining host has none, and knows only the hash of the authority's certificate. It requests the server name "authority",
for which an admin host presents that certificate itself.

A certificate here only proves which key the peer has: the ledger says whether that key is a member's. So hosts can
talk while one of them has a certificate of the previous authority, or of the next.
"""

import asyncio
import hashlib
import logging
import os
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import msgpack

from appswitch.features.secure.router.identity import HostCredentials
from appswitch.features.secure.trust import certificates
from appswitch.features.secure.trust.signing import Signer, Untrusted

log = logging.getLogger("appswitch.router")

#: The maximum size in bytes of a message from a member, and from a host without a certificate.
MAX_MESSAGE_SIZE, MAX_ANONYMOUS_SIZE = 32 << 20, 4096
#: The maximum number of connections served concurrently. A further one closes the oldest.
MAX_CONNECTIONS = 256
#: The maximum duration of an incoming connection, in seconds.
SERVE_TIMEOUT = 20.0
_AUTHORITY_NAME = "authority"
#: Every exception that a peer or the network can cause.
ERRORS = (OSError, EOFError, Untrusted)

Message = dict[str, Any]


class OtherHost(Untrusted):
    """Another host than the expected member has answered at this address and port."""

    def __init__(self, address: str, port: int) -> None:
        super().__init__(f"another member is at {address}")
        self.endpoint = address, port


class TlsConnection:
    """An established TLS connection that carries messages. Its methods raise one of `ERRORS` on failure."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        #: The peer's certificate in DER, or empty if it presented none.
        self.certificate: bytes = writer.get_extra_info("ssl_object").getpeercert(binary_form=True) or b""
        self.address = str((writer.get_extra_info("peername") or [""])[0])

    async def send(self, message: Message) -> None:
        data = msgpack.packb(message)
        self._writer.write(len(data).to_bytes(4) + data)
        await self._writer.drain()

    async def receive(self) -> Message:
        length = int.from_bytes(await self._reader.readexactly(4))
        if length > (MAX_MESSAGE_SIZE if self.certificate else MAX_ANONYMOUS_SIZE):
            raise Untrusted("a message is too long")
        return decode(await self._reader.readexactly(length))

    async def ask(self, message: Message) -> Message:
        """Send a message and return the reply. Raises Untrusted if the reply is an error."""
        await self.send(message)
        reply = await self.receive()
        if "error" in reply:
            raise Untrusted(str(reply["error"])[:500])
        return reply


def decode(data: bytes) -> Message:
    """Decode a message. Raises Untrusted if it is malformed."""
    try:
        message = msgpack.unpackb(data, max_array_len=1 << 17, max_map_len=64)
    except Exception:  # msgpack raises many different types
        message = None
    if not isinstance(message, dict):
        raise Untrusted("a message is malformed")
    return message


def byte_strings(message: Message, key: str) -> list[bytes]:
    """Return the list of byte strings under `key`, by default empty. Raises Untrusted if it has another type."""
    values = message.get(key, [])
    if not isinstance(values, list) or not all(isinstance(item, bytes) for item in values):
        raise Untrusted("a message is malformed")
    return values


@asynccontextmanager
async def _connect(address: tuple[str, int], context: ssl.SSLContext, name: str) -> AsyncIterator[TlsConnection]:
    reader, writer = await asyncio.open_connection(*address, ssl=context, server_hostname=name)
    try:
        yield TlsConnection(reader, writer)
    finally:
        writer.transport.abort()


@asynccontextmanager
async def connect_to_authority(address: tuple[str, int], pin: bytes) -> AsyncIterator[TlsConnection]:
    """Connect to an admin host. Raises Untrusted, and reveals nothing, unless its certificate's hash is `pin`."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_mode = ssl.CERT_NONE
    async with _connect(address, context, _AUTHORITY_NAME) as link:
        if hashlib.sha256(link.certificate).digest() != pin:
            with suppress(*ERRORS):
                await link.ask({"op": "enroll", "is_other_authority": True})  # for that host's audit log
            raise Untrusted(
                "the host there is not an admin of this cluster, or `trust rotate` has replaced the token's authority: "
                "create a new token on an admin host"
            )
        yield link


class TlsTransport:
    """This host's TLS server and client for other members. `serve` is called with each incoming connection."""

    def __init__(self, identity: HostCredentials, serve: Callable[[TlsConnection], Awaitable[None]]) -> None:
        self._identity, self._serve = identity, serve
        self._serving: dict[asyncio.Task[None], None] = {}
        self._loaded: list[bytes] = []
        self.refresh()

    def refresh(self) -> None:
        """Start to use this host's current certificate, and the authorities that it now knows."""
        identity, proposal = self._identity, self._identity.ledger.proposal
        authorities = [identity.ledger.authority.der, *(each.previous.der for each in identity.successions)]
        authorities += [proposal.authority] if proposal and proposal.authority else []
        if self._loaded == [identity.host.der, *authorities]:
            return
        client, server = _context(ssl.PROTOCOL_TLS_CLIENT), _context(ssl.PROTOCOL_TLS_SERVER)
        for context in (client, server):
            _load_certificate(context, identity.host.der, identity.signer)
        for der in authorities:
            with suppress(ssl.SSLError):  # a proposal may have a certificate that OpenSSL rejects
                server.load_verify_locations(cadata=der)
        client.verify_mode = ssl.CERT_NONE  # its users check the server's key
        server.verify_mode, server.sni_callback = ssl.CERT_OPTIONAL, self._choose_certificate
        self._client, self._server, self._loaded = client, server, [identity.host.der, *authorities]

    def _choose_certificate(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: object) -> None:
        if name == _AUTHORITY_NAME and self._identity.admin is not None:
            context = _context(ssl.PROTOCOL_TLS_SERVER)
            _load_certificate(context, self._identity.ledger.authority.der, self._identity.admin)
            connection.context = context

    @asynccontextmanager
    async def connect(self, host: certificates.CertifiedHost) -> AsyncIterator[TlsConnection]:
        """Connect to a member at its announced endpoint. Raises OtherHost if a different host answers."""
        if (endpoint := self._identity.ledger.endpoint(host.key)) is None:
            raise Untrusted("it has never announced an address")
        async with _connect((endpoint.address, endpoint.port), self._client, "") as link:
            if certificates.key_in(link.certificate) != host.key:
                raise OtherHost(endpoint.address, endpoint.port)
            yield link

    def connect_at(self, address: str, port: int) -> AbstractAsyncContextManager[TlsConnection]:
        """Connect to whichever certified host is at this address. The caller must check who that is."""
        return _connect((address, port), self._client, "")

    async def accept(self, listener: socket.socket) -> None:
        """Accept and serve connections until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                sock, _ = await loop.sock_accept(listener)
            except OSError:  # out of descriptors
                await asyncio.sleep(0.5)
                continue
            if len(self._serving) >= MAX_CONNECTIONS:
                oldest = next(iter(self._serving))
                del self._serving[oldest]
                oldest.cancel()
            task = loop.create_task(self._handle(sock))
            self._serving[task] = None
            task.add_done_callback(lambda done: self._serving.pop(done, None))
            await asyncio.sleep(0)

    async def _handle(self, sock: socket.socket) -> None:
        loop, reader, transport = asyncio.get_running_loop(), asyncio.StreamReader(), None
        protocol = asyncio.StreamReaderProtocol(reader)
        try:
            async with asyncio.timeout(SERVE_TIMEOUT):
                transport, _ = await loop.connect_accepted_socket(lambda: protocol, sock, ssl=self._server)
                writer = asyncio.StreamWriter(transport, protocol, reader, loop)
                link = TlsConnection(reader, writer)
                try:
                    await self._serve(link)
                except Untrusted as error:
                    await link.send({"error": str(error)})
                await reader.read(1)  # let the client close first, so that it gets the whole reply
        except ERRORS as error:
            log.debug("a TLS connection from another host has failed: %r", error)
        finally:
            if transport is not None:
                transport.abort()


def _context(side: ssl._SSLMethod) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version, context.check_hostname = ssl.TLSVersion.TLSv1_3, False
    if side == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    return context


def _load_certificate(context: ssl.SSLContext, der: bytes, signer: Signer) -> None:
    with open(os.memfd_create("certificate"), "wb", buffering=0) as file:  # `ssl` reads keys only from files
        file.write(certificates.pem(der) + signer.pem())
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
