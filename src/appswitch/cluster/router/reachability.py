"""Finds out whether NAT keeps the members of an unencrypted cluster from connecting to this host.

This host asks a member to connect back to it, by a query (gossip/queries.py) with JSON after `MARKER`:

    question   {name, address (the advertised one), bind (the local one)}
    answer     {reached, source (where the question came from)}, or {} if the member cannot tell

A problem takes two facts: those three addresses differ, and a TCP handshake has failed. The kernels complete a
handshake by themselves, so a slow switch cannot cause either. A missing answer proves nothing.
"""

import asyncio
import errno
import json
import logging
import random
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from ipaddress import ip_address

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.gossip.sockets import STREAM_ERRORS
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Address
from appswitch.cluster.router.other_hosts import ANSWER_TIMEOUT, FIRST_RESPONSE_TIMEOUT
from appswitch.cluster.router.own_address import OwnAddress
from appswitch.control import wire
from appswitch.control.channel import messages
from appswitch.model.switch_health import behind_nat

log = logging.getLogger("appswitch.router")

MARKER = b"reach "
#: Seconds for the handshake, in which Linux sends the SYN at least three times.
_HANDSHAKE_TIMEOUT = 3.5
_HANDSHAKE_POLL_INTERVAL = 0.05
#: Seconds between checks, until a member has reached this host.
_CHECK_INTERVAL = 5.0
_IN_PROGRESS = (errno.EINPROGRESS, errno.EALREADY)
_NOT_REACHED = (*_IN_PROGRESS, errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ETIMEDOUT)


class Reachability:
    """Asks other members to connect back, and does so for them. `report` tells the supervisor of a change."""

    def __init__(
        self, members: Members, own_address: OwnAddress, report: Callable[[messages.ReachabilityChanged], None]
    ) -> None:
        self._members = members
        self._own_address = own_address
        self._report = report
        self._problem = ""
        #: The name of the member that has found the problem.
        self._reporter = ""
        #: This host's address and incarnation when it was last reached. A suspicion raises the incarnation.
        self._reached_as: tuple[str, int] | None = None

    async def keep_checking(self) -> None:
        """Check until this host is reached, and again when it has moved or was suspected of having failed."""
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            local = self._members.node.local
            if self._reached_as != (local.address, local.incarnation):
                await self.check()

    async def check(self, seeds: Sequence[Address] = ()) -> None:
        """Ask one member. Prefer the reporter and then a seed, because another one may be behind the same NAT."""
        others = self._members.others()
        reporters = [member for member in others if member.name == self._reporter]
        if not reporters:
            self._set_problem("")
        if not others or not self._own_address.here.bind:
            return
        at_seeds = [member for member in others if (member.address, member.port) in seeds]
        member = random.choice(reporters or at_seeds or others)
        local = self._members.node.local
        with suppress(*STREAM_ERRORS, wire.MalformedMessage, ValueError):
            match await self._ask(member, local):
                case {"reached": True}:
                    self._reached_as = local.address, local.incarnation
                    self._set_problem("")
                case {"reached": False, "source": str(source)} if local.address == self._own_address.here.address:
                    self._reached_as = None
                    problem = behind_nat(member.name, local.address, local.port, str(ip_address(source)))
                    self._set_problem(problem, member.name)

    async def _ask(self, member: Member, local: Member) -> wire.Message:
        question = {"name": local.name, "address": local.address, "bind": self._own_address.here.bind}
        async with asyncio.timeout(ANSWER_TIMEOUT), asyncio.timeout(FIRST_RESPONSE_TIMEOUT) as connecting:
            answer = await self._members.node.queries.ask(
                (member.address, member.port),
                MARKER + json.dumps(question).encode(),
                lambda: connecting.reschedule(None),
            )
        return wire.decode(answer)

    def _set_problem(self, problem: str, reporter: str = "") -> None:
        self._reporter = reporter
        if problem != self._problem:
            self._problem = problem
            self._report(messages.ReachabilityChanged(problem))
            if problem:
                log.warning("%s", problem)

    async def answer(self, payload: bytes, source: str) -> bytes:
        """Answer a question that came from the address `source`. Only a member's gossip port is ever tried."""
        with suppress(OSError, wire.MalformedMessage):
            question = wire.decode(payload.removeprefix(MARKER))
            for member in self._members.node.members():
                if member.name == question.get("name") and member.address == question.get("address"):
                    is_direct = source == member.address == question.get("bind")
                    reached = is_direct or await _completes_handshake(member.address, member.port)
                    return json.dumps({"reached": reached, "source": source}).encode()
        return b"{}"


async def _completes_handshake(address: str, port: int) -> bool:
    """Return whether a TCP connection can be made. Raises OSError for a failure that is this host's own.

    This polls, because asyncio reports a timeout even for a completed handshake if this process runs late.
    """
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        code = sock.connect_ex((address, port))
        deadline = loop.time() + _HANDSHAKE_TIMEOUT
        is_late = False
        while code in _IN_PROGRESS and not is_late:
            await asyncio.sleep(_HANDSHAKE_POLL_INTERVAL)
            is_late = loop.time() > deadline
            code = sock.connect_ex((address, port))
    if code and code not in _NOT_REACHED:
        raise OSError(code, "cannot connect back")
    return code == 0
