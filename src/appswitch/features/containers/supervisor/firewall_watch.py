"""Notices firewall rules, routes and qdiscs that are added to, or removed from, running containers' network namespaces.

An *engine namespace* is the namespace that an engine made for a container or pod; its programs run in others. Each
namespace is identified by its cookie, and reached through a socket in it.

Rules of nftables and iptables-nft are noticed immediately, and those of iptables-legacy within half a second.
"""

import errno
import logging
import os
import select
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from appswitch.features.containers.runtime import network
from appswitch.features.containers.supervisor import firewall
from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.events.timers import Timer
from appswitch.linux.firewall import firewall_copy, nftables, xtables
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import traffic_rules
from appswitch.model.containers import detours
from appswitch.switch.loop import SupervisorLoop

log = logging.getLogger("appswitch.supervisor")

#: Seconds between two looks at the tables of iptables-legacy, whose changes the kernel does not announce.
_POLL_INTERVAL = 0.5


@dataclass(eq=False)
class _WatchedNamespace:
    """`sock` is a socket in the namespace, which also receives the notifications of nftables if the kernel has that."""

    sock: int
    #: The socket that receives the notifications of routes and qdiscs.
    traffic: int
    #: The open files that list its tables of iptables-legacy, by name, and a summary of those tables.
    name_files: dict[str, int] = field(default_factory=dict)
    legacy: list[str] = field(default_factory=list)
    #: The cause of a detour that its rules are, or "". None if they must be read again.
    cause: str | None = None


class FirewallWatch:
    """`on_change` gets the ID of an engine namespace whose rules may have changed, and should call `cause`.

    `on_poll` is called whenever the legacy tables are polled, so that other polls need no wake-up of their own.
    """

    def __init__(
        self, loop: SupervisorLoop, state_dir: str, on_change: Callable[[int], None], on_poll: Callable[[], None]
    ) -> None:
        self._loop, self._state_dir, self._on_change = loop, state_dir, on_change
        self._on_poll = on_poll
        self._engine_namespaces: dict[int, dict[int, _WatchedNamespace]] = {}
        self._timer = Timer(loop, self._poll)

    def cause(self, id_: int, label: str, engine_namespace: int, programs: Iterable[int]) -> str:
        """Watch an engine namespace and its programs' own, and return the cause of a detour, or "". Raises OSError."""
        watched = self._engine_namespaces.setdefault(id_, {})
        current = {network.engine_namespace_of(fd): fd for fd in programs} | {id_: engine_namespace}
        self._close(watched, watched.keys() - current.keys())
        for cookie, fd in current.items():
            if cookie not in watched:
                watched[cookie] = self._watch(id_, fd)
            if watched[cookie].cause is None:
                copy_to = None if cookie == id_ else engine_namespace
                causes = self._read(label, fd, copy_to), self._read_traffic_rules(label, fd, copy_to)
                watched[cookie].cause = detours.main_cause(causes)
        if not self._timer.pending:
            self._timer.start(_POLL_INTERVAL)
        return detours.main_cause([each.cause or "" for each in watched.values()])

    def forget(self, id_: int) -> None:
        watched = self._engine_namespaces.pop(id_, {})
        self._close(watched, set(watched))

    def _read(self, label: str, fd: int, copy_to: int | None) -> str:
        """Return the cause of a detour that a namespace's rules are, after updating their copy. Errors fail closed."""
        has_rules = True
        try:
            has_rules = firewall.has_rules(fd)
            if copy_to is not None:
                firewall_copy.copy_rules(fd, copy_to, self._state_dir)
        except BlockingIOError:  # a legacy table has changed meanwhile, which the next poll notices
            pass
        except OSError as error:
            if has_rules and copy_to is not None:
                problem = f"its firewall rules cannot be copied to its engine's network namespace ({error.strerror})"
                log.error("%s has no TCP, because %s: remove them, or run it with runc", label, problem)
                return detours.UNCOPIED_RULES
        return detours.FIREWALL if has_rules else ""

    def _read_traffic_rules(self, label: str, fd: int, copy_to: int | None) -> str:
        """Like `_read`, for routes and qdiscs."""
        try:
            if copy_to is not None:
                has_rules = firewall_copy.copy_traffic_rules(fd, copy_to, self._state_dir, DEVICE)
            else:
                with other_namespace.of_socket(fd):
                    has_rules = traffic_rules.in_engine_namespace()
        except OSError as error:
            if error.errno in (errno.ENODEV, None):  # a device has just been removed
                return ""
            if copy_to is None:
                return detours.TRAFFIC_RULES
            problem = f"its routes or qdiscs cannot be copied to its engine's network namespace ({error.strerror})"
            log.error("%s has no TCP, because %s: remove them, or run it with runc", label, problem)
            return detours.UNCOPIED_RULES
        return detours.TRAFFIC_RULES if has_rules else ""

    def _watch(self, id_: int, fd: int) -> _WatchedNamespace:
        with other_namespace.of_socket(fd):
            has_nftables = bool(nftables.generation())
            with traffic_rules.watch() as traffic:
                watched = _WatchedNamespace(nftables.watch().detach() if has_nftables else os.dup(fd), traffic.detach())
        for sock in (watched.traffic, watched.sock) if has_nftables else (watched.traffic,):
            self._loop.watch(sock, select.EPOLLIN, partial(self._on_notification, id_, watched, sock))
        return watched

    def _close(self, watched: dict[int, _WatchedNamespace], cookies: set[int]) -> None:
        for cookie in cookies:
            each = watched.pop(cookie)
            self._loop.close_later([each.sock, each.traffic, *each.name_files.values()])
            firewall_copy.forget(cookie, self._state_dir)

    def _on_notification(self, id_: int, watched: _WatchedNamespace, sock: int, _events: int) -> None:
        with suppress(OSError):  # EAGAIN when empty; after ENOBUFS, the next turn continues
            while os.read(sock, 1 << 16):
                pass
        watched.cause = None
        self._on_change(id_)

    def _poll(self) -> None:
        if self._engine_namespaces:
            self._timer.start(_POLL_INTERVAL)
        self._on_poll()
        files = [name for name in xtables.NAME_FILES.values() if os.path.exists(f"/proc/self/net/{name}")]
        for id_, namespaces in list(self._engine_namespaces.items()) if files else ():
            for watched in namespaces.values():
                with suppress(OSError):  # a table has changed meanwhile, or descriptors have run out
                    if (legacy := _summarize_legacy(watched, files)) != watched.legacy:
                        watched.legacy, watched.cause = legacy, None
            if any(watched.cause is None for watched in namespaces.values()):
                self._on_change(id_)


def _summarize_legacy(watched: _WatchedNamespace, files: list[str]) -> list[str]:
    """Return the digest of each legacy table. For a namespace without any, this costs one read for each file."""
    for name in files:
        if name not in watched.name_files:
            with other_namespace.of_socket(watched.sock):
                watched.name_files[name] = os.open(f"/proc/thread-self/net/{name}", os.O_RDONLY)
    if not any(os.pread(fd, 64, 0) for fd in watched.name_files.values()):
        return []
    with other_namespace.of_socket(watched.sock):
        return [table.digest for table in xtables.tables()]
