"""A query of one member to another, and its answer: four sealed messages on one TCP connection.

    hello      1, the asker's nonce
    challenge  2, the asker's nonce, the answerer's nonce
    question   3, both nonces, the question
    answer     4, both nonces, the answer

Each side sees its own fresh nonce in what it acts on. So a recorded message is of no use, and no clock is needed.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable

from appswitch.gossip import tags
from appswitch.gossip.connections import Connections, connect
from appswitch.gossip.settings import Address
from appswitch.gossip.wire import Message, Query, malformed

#: In the meta of those who answer.
TAG = {"queries": "1"}
_HELLO, _CHALLENGE, _QUESTION, _ANSWER = b"\1", b"\2", b"\3", b"\4"
_NONCE = 16

Answerer = Callable[[bytes], Awaitable[bytes]]


def understood(meta: bytes) -> bool:
    return TAG.items() <= tags.unpack(meta).items()


class Queries:
    """Both methods raise OSError, Refused and Closed."""

    def __init__(self, connections: Connections, seal: Callable[[Message], bytes]) -> None:
        self._connections, self._seal = connections, seal

    async def ask(self, to: Address, question: bytes, greeted: Callable[[], None]) -> bytes:
        """`greeted` is called before the question goes out."""
        with await connect(to) as connection:
            nonces = os.urandom(_NONCE)
            await self._send(connection, _HELLO + nonces)
            nonces += await self._receive(connection, _CHALLENGE + nonces)
            greeted()
            await self._send(connection, _QUESTION + nonces + question)
            return await self._receive(connection, _ANSWER + nonces)

    async def serve(self, connection: socket.socket, hello: Query, answer: Answerer) -> None:
        nonces = _after(_HELLO, hello)[:_NONCE] + os.urandom(_NONCE)
        await self._send(connection, _CHALLENGE + nonces)
        question = await self._receive(connection, _QUESTION + nonces)
        await self._send(connection, _ANSWER + nonces + await answer(question))

    async def _send(self, connection: socket.socket, said: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(connection, self._seal(Query(said)))

    async def _receive(self, connection: socket.socket, head: bytes) -> bytes:
        message, _ = await self._connections.read(connection)
        return _after(head, message)


def _after(head: bytes, message: Message) -> bytes:
    if not isinstance(message, Query) or not message.said.startswith(head):
        raise malformed("a message of another query")
    return message.said[len(head) :]
