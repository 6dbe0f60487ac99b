"""Carries requests of this host's queries to other hosts, and theirs to this host's control socket."""

from __future__ import annotations

import asyncio
import json
import os
import pwd
import stat
from contextlib import closing, suppress

from appswitch.control import wire
from appswitch.control.paths import RunDir
from appswitch.gossip import queries
from appswitch.gossip.connections import PeerClosed
from appswitch.gossip.member import Member
from appswitch.gossip.node import Node
from appswitch.gossip.refused import Refused
from appswitch.switch import other_hosts
from appswitch.switch.router.secure.trust import Trust
from appswitch.trust.signing import Untrusted

_AT_ONCE = 128
#: Bytes of one host's answer.
_LARGEST = 8 << 20


class HostQueries:
    """`name`: this host's."""

    def __init__(self, run_dir: RunDir, name: str, trust: Trust) -> None:
        self._run_dir, self._name, self._trust = run_dir, name, trust
        self._places = asyncio.Semaphore(_AT_ONCE)

    async def open(self, node: Node) -> None:
        self._node = node
        self._server = await asyncio.start_unix_server(self._on_query, other_hosts.socket_path(self._run_dir))

    async def _on_query(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, wire.MalformedMessage):
            message = wire.decode(await _read(reader, wire.REPLY_LIMIT))
            members, requests = {member.name: member for member in self._node.members()}, message["requests"]
            replies = await asyncio.gather(
                *(self._ask(members.get(host), message["uid"], request) for host, request in requests.items())
            )
            writer.write(wire.encode(dict(zip(requests, replies, strict=True)), wire.REPLY_LIMIT))
            await writer.drain()

    async def _ask(self, member: Member | None, uid: int | None, request: wire.Message) -> wire.Message:
        if member is None or not member.reachable:
            return _unreached("it has failed or left: see `appswitch members`")
        if not queries.is_supported(member.meta):
            return _refusal("its version does not answer other hosts: run the command there, or upgrade it")
        try:
            changes = request.get("op") in other_hosts.ADMIN_OPERATIONS
            signature = self._trust.sign(member.name, uid, request) if changes else None
        except Untrusted as error:
            return _refusal(str(error))
        question = json.dumps({"host": member.name, "uid": uid, "request": request, "signature": signature}).encode()
        try:
            async with (
                asyncio.timeout(other_hosts.ANSWER_TIMEOUT),
                self._places,
                asyncio.timeout(other_hosts.FIRST_RESPONSE_TIMEOUT) as greeting,
            ):
                to = member.address, member.port
                return wire.decode(await self._node.queries.ask(to, question, lambda: greeting.reschedule(None)))
        except (OSError, PeerClosed, Refused, wire.MalformedMessage):
            return _unreached("it does not answer: see `appswitch members`")

    async def answer(self, question: bytes) -> bytes:
        """The reply to another host."""
        try:
            match wire.decode(question):
                case {"host": self._name, "uid": int() | None as uid, "request": dict(request), **rest}:
                    if request.get("op") not in other_hosts.OPERATIONS:
                        reason = "it does not do this for another host: run the command there"
                    elif request["op"] in other_hosts.ADMIN_OPERATIONS and not self._trust.is_authorized(
                        uid, request, rest.get("signature")
                    ):
                        reason = "the request lacks an admin's signature"
                    elif uid is not None and not await asyncio.to_thread(admits, self._run_dir.control, uid):
                        reason = f"its switch denies access to user {uid}"
                    else:
                        return await self._pass_on(request | {other_hosts.ON_BEHALF: uid, "all_hosts": False})
                case _:
                    reason = f"host {self._name} got a request that is not for it"
        except wire.MalformedMessage as error:
            reason = str(error)
        except (OSError, EOFError):
            return json.dumps(_unreached("its switch is starting or stopping: try again")).encode()
        return json.dumps(_refusal(reason)).encode()

    async def _pass_on(self, request: wire.Message) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._run_dir.control)
        with closing(writer):
            writer.write(wire.encode(request))
            return await _read(reader, _LARGEST)


def admits(control: str, uid: int) -> bool:
    """Would the control socket's permissions let this user in? It may ask a directory service."""
    found = os.stat(control)
    if uid in (0, found.st_uid):
        return True
    try:
        user = pwd.getpwuid(uid)
        in_group = found.st_gid in os.getgrouplist(user.pw_name, user.pw_gid)
    except KeyError:
        in_group = False
    return bool(found.st_mode & (stat.S_IWGRP if in_group else stat.S_IWOTH))


async def _read(reader: asyncio.StreamReader, limit: int) -> bytes:
    length = int.from_bytes(await reader.readexactly(4))
    if length > limit:
        raise wire.MalformedMessage(f"its answer is longer than {limit >> 20} MiB: ask for less")
    return await reader.readexactly(length)


def _unreached(reason: str) -> wire.Message:
    return _refusal(reason) | {"unreached": True}


def _refusal(reason: str) -> wire.Message:
    return {"ok": False, "error": reason}
