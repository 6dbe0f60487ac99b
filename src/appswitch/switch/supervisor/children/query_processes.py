"""Answers each query in a forked process, so that a slow query or a slow client cannot block the supervisor."""

import gc
import json
import logging
import os
import signal
import socket
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.linux.process.processes import Exit
from appswitch.model.identity import Refusal
from appswitch.switch.queries.view import View
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.control import CLIENT_TIMEOUT, ControlClient, ControlServer

log = logging.getLogger("appswitch.supervisor")

#: Concurrent queries: in total, for all users but root and the owner together, and for each of those. More are queued.
#: The sandboxes of one user count as one other user.
#: A client that does not read its reply holds a slot for `CLIENT_TIMEOUT` seconds.
_MAX_QUERIES, _MAX_OF_OTHER_USERS, _MAX_PER_USER = 8, 6, 2
_MAX_IMMEDIATE_REPLY = 32 << 10

Answer = Callable[[View], object]


class _QueuedQuery(NamedTuple):
    client: ControlClient
    request: ControlRequest
    answer: Answer


class QueryProcesses:
    """Forks and limits query processes. `view` returns a snapshot of the supervisor's state."""

    def __init__(self, control: ControlServer, view: Callable[[], View], forks: Forks) -> None:
        self._control, self._view, self._forks = control, view, forks
        self._running: Counter[int] = Counter()  # by `ControlClient.account`
        self._queued: deque[_QueuedQuery] = deque()

    def ask(self, client: ControlClient, request: ControlRequest, answer: Answer) -> None:
        """Start or queue a query. Raises SwitchError if the fork fails."""
        client.busy = True
        if not self._has_slot(client.account):
            self._queued.append(_QueuedQuery(client, request, answer))
            return
        view, fd = replace(self._view(), caller_uid=client.uid), client.sock.fileno()
        work = partial(_answer_in_child, fd, view, request, answer)
        on_exit = partial(self._on_answered, client.account)
        try:
            self._forks.spawn("appswitch-ask", work, [fd, *view.fds], signal.SIGTERM, on_exit)
        except OSError as error:
            raise SwitchError(f"the switch cannot start a process for the answer ({error}): try again") from None
        self._control.drop(client)
        self._running[client.account] += 1

    def answer_at_once(self, client: ControlClient, request: ControlRequest, answer: Answer) -> bool:
        """Answer in this process. Return False, and send nothing, if the reply might not fit into the socket."""
        data = _reply(replace(self._view(), caller_uid=client.uid), request, answer)
        if len(data) > _MAX_IMMEDIATE_REPLY:
            return False
        self._control.send(client, data)
        self._control.drop(client)
        return True

    def _has_slot(self, account: int) -> bool:
        running = self._running
        if running.total() >= _MAX_QUERIES:
            return False
        privileged = (0, os.geteuid())
        others = sum(count for user, count in running.items() if user not in privileged)
        return account in privileged or (others < _MAX_OF_OTHER_USERS and running[account] < _MAX_PER_USER)

    def _on_answered(self, account: int, _: Exit) -> None:
        self._running -= Counter([account])
        queued, self._queued = self._queued, deque()
        for client, request, answer in queued:
            if client in self._control:
                try:
                    self.ask(client, request, answer)  # may queue it again
                except SwitchError as error:
                    self._control.refuse(client, str(error))


def _answer_in_child(fd: int, view: View, request: ControlRequest, answer: Answer) -> None:
    gc.disable()  # the process exits soon, and collections would rescan a hundred thousand rows
    with socket.socket(fileno=fd) as sock:
        data = _reply(view, request, answer)
        sock.settimeout(CLIENT_TIMEOUT)
        with suppress(OSError):  # the client has disconnected, or does not read
            sock.sendall(data, socket.MSG_NOSIGNAL)


def _reply(view: View, request: ControlRequest, answer: Answer) -> bytes:
    try:
        result = answer(view)
        if request.indented:
            return wire.encode_result(json.dumps(result, indent=2))
        return wire.encode({"ok": True, "result": result}, wire.REPLY_LIMIT)
    except (SwitchError, Refusal) as error:
        return wire.encode({"ok": False, "error": str(error)})
    except wire.MalformedMessage as error:
        return wire.encode({"ok": False, "error": f"the response is too large: {error}"})
    except Exception:
        log.exception("a query failed")
        return wire.encode({"ok": False, "error": f"the switch cannot answer: see {view.run_dir.log}"})
