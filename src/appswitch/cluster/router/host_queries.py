"""Forwards control requests between hosts, for commands that query or change other hosts of the cluster.

Local processes send requests to the router's Unix socket (router/other_hosts.py), and they travel over gossip's TCP
connections. The receiving router checks the user's permission and passes each request to its own control socket.
It answers only the requests in `other_hosts.OPERATIONS`, with the rights of the user who asks.
"""

import asyncio
import json
import os
import pwd
import stat
from contextlib import closing, suppress

from appswitch.cluster import member_list
from appswitch.cluster.gossip.member import Member
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.sockets import STREAM_ERRORS
from appswitch.cluster.router import other_hosts
from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.cluster import host_release

#: The number of requests to other hosts at a time. Further ones wait.
_MAX_CONCURRENT = 128
#: The maximum size of one host's reply, in bytes.
_MAX_REPLY_SIZE = 8 << 20


class HostQueries:
    """Both directions of the forwarding. `name` is this host's name in the cluster."""

    def __init__(self, run_dir: RunDir, name: str, security: ClusterSecurity) -> None:
        self._run_dir = run_dir
        self._name = name
        self._security = security
        self._slots = asyncio.Semaphore(_MAX_CONCURRENT)

    async def open(self, node: Node) -> None:
        self._node = node
        self._server = await asyncio.start_unix_server(self._on_query, other_hosts.socket_path(self._run_dir))

    async def _on_query(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read a local process's requests by host, send them in parallel, and write back all replies."""
        with closing(writer), suppress(OSError, EOFError, wire.MalformedMessage):
            message = wire.decode(await _read(reader, wire.REPLY_LIMIT))
            members = {member.name: member for member in self._node.members()}
            requests = message["requests"]
            replies = await asyncio.gather(
                *(self._ask(members.get(host), message["uid"], request) for host, request in requests.items())
            )
            writer.write(wire.encode(dict(zip(requests, replies, strict=True)), wire.REPLY_LIMIT))
            await writer.drain()

    async def _ask(self, member: Member | None, uid: int | None, request: wire.Message) -> wire.Message:
        """Send one request to `member` on behalf of the user `uid`. Return its reply, or an error reply."""
        if member is None or not member.reachable:
            return _unreachable_reply("it has failed or left: see `appswitch members`")
        if host_release.incompatible({member.name: member_list.release_of(member)}):
            return _error_reply("it runs an incompatible release: see `appswitch members`")
        try:
            needs_admin = request.get("op") in other_hosts.ADMIN_OPERATIONS
            signature = self._security.sign_request(member.name, uid, request) if needs_admin else None
        except SwitchError as error:
            return _error_reply(str(error))
        payload = json.dumps({"host": member.name, "uid": uid, "request": request, "signature": signature}).encode()
        try:
            async with (
                asyncio.timeout(other_hosts.ANSWER_TIMEOUT),
                self._slots,
                asyncio.timeout(other_hosts.FIRST_RESPONSE_TIMEOUT) as connecting,  # cancelled once connected
            ):
                address = member.address, member.port
                return wire.decode(await self._node.queries.ask(address, payload, lambda: connecting.reschedule(None)))
        except (*STREAM_ERRORS, wire.MalformedMessage):
            return _unreachable_reply("it does not answer: see `appswitch members`")

    async def answer(self, payload: bytes) -> bytes:
        """Authorize another host's request, run it at the control socket, and return the encoded reply."""
        try:
            match wire.decode(payload):
                case {"host": self._name, "uid": int() | None as uid, "request": dict(request), **rest}:
                    if request.get("op") not in other_hosts.OPERATIONS:
                        reason = "it does not do this for another host: run the command there"
                    elif request["op"] in other_hosts.ADMIN_OPERATIONS and not self._security.verify_request(
                        uid, request, rest.get("signature")
                    ):
                        reason = "the request lacks an admin's signature"
                    elif uid is not None and not await asyncio.to_thread(admits, self._run_dir.control, uid):
                        reason = f"its switch denies access to user {uid}"
                    else:
                        forwarded = request | {other_hosts.ON_BEHALF: uid, "all_hosts": False}
                        return await self._forward_to_control(forwarded)
                case _:
                    reason = f"host {self._name} got a request that is not for it"
        except wire.MalformedMessage as error:
            reason = str(error)
        except OSError, EOFError:
            return json.dumps(_unreachable_reply("its switch is starting or stopping: try again")).encode()
        return json.dumps(_error_reply(reason)).encode()

    async def _forward_to_control(self, request: wire.Message) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._run_dir.control)
        with closing(writer):
            writer.write(wire.encode(request))
            return await _read(reader, _MAX_REPLY_SIZE)


def admits(control: str, uid: int) -> bool:
    """Return whether the control socket's permissions admit this user. This may block on a directory service."""
    socket_stat = os.stat(control)
    if uid in (0, socket_stat.st_uid):
        return True
    try:
        user = pwd.getpwuid(uid)
        in_group = socket_stat.st_gid in os.getgrouplist(user.pw_name, user.pw_gid)
    except KeyError:
        in_group = False
    return bool(socket_stat.st_mode & (stat.S_IWGRP if in_group else stat.S_IWOTH))


async def _read(reader: asyncio.StreamReader, limit: int) -> bytes:
    """Read one length-prefixed message of at most `limit` bytes."""
    length = int.from_bytes(await reader.readexactly(4))
    if length > limit:
        raise wire.MalformedMessage(f"its answer is longer than {limit >> 20} MiB: ask for less")
    return await reader.readexactly(length)


def _unreachable_reply(reason: str) -> wire.Message:
    return _error_reply(reason) | {"unreached": True}


def _error_reply(reason: str) -> wire.Message:
    return {"ok": False, "error": reason}
