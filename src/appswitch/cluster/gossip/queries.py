"""A replay-proof request and response between two members: four encrypted messages on one TCP connection.

    hello      1, the client's nonce
    challenge  2, the client's nonce, the server's nonce
    question   3, both nonces, the question
    answer     4, both nonces, the answer

Each side acts only on a message with its own fresh nonce, so a recorded message is useless and no clock is needed.
"""

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from appswitch.cluster.gossip.settings import Address
from appswitch.cluster.gossip.sockets import Connections, connect
from appswitch.cluster.gossip.wire import Message, QueryStep, malformed

_HELLO, _CHALLENGE, _QUESTION, _ANSWER = b"\1", b"\2", b"\3", b"\4"
_NONCE_SIZE = 16

Answerer = Callable[[bytes], Awaitable[bytes]]


@dataclass(eq=False, repr=False)
class Queries:
    """Sends and serves queries. Both methods raise one of `sockets.STREAM_ERRORS` on failure."""

    _connections: Connections
    _seal: Callable[[Message], bytes]  # frames and encrypts a message

    async def ask(self, to: Address, question: bytes, on_connected: Callable[[], None]) -> bytes:
        """Send a question and return its answer. `on_connected` is called just before the question is sent."""
        with await connect(to) as connection:
            nonces = os.urandom(_NONCE_SIZE)
            await self._send(connection, _HELLO + nonces)
            nonces += await self._receive(connection, _CHALLENGE + nonces)
            on_connected()
            await self._send(connection, _QUESTION + nonces + question)
            return await self._receive(connection, _ANSWER + nonces)

    async def serve(self, connection: socket.socket, hello: QueryStep, answer: Answerer) -> None:
        nonces = _strip_prefix(_HELLO, hello)[:_NONCE_SIZE] + os.urandom(_NONCE_SIZE)
        await self._send(connection, _CHALLENGE + nonces)
        question = await self._receive(connection, _QUESTION + nonces)
        await self._send(connection, _ANSWER + nonces + await answer(question))

    async def _send(self, connection: socket.socket, payload: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(connection, self._seal(QueryStep(payload)))

    async def _receive(self, connection: socket.socket, prefix: bytes) -> bytes:
        message, _ = await self._connections.read(connection)
        return _strip_prefix(prefix, message)


def _strip_prefix(prefix: bytes, message: Message) -> bytes:
    """Return the payload after `prefix`. Raises Rejected if the message does not start with it."""
    if not isinstance(message, QueryStep) or not message.body.startswith(prefix):
        raise malformed("a message of another query")
    return message.body[len(prefix) :]
