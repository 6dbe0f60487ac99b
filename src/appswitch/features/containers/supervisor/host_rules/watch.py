"""Notices when the host's firewall gets or loses rules for the traffic between containers, as in `DOCKER-USER`.

Rules of nftables and iptables-nft are noticed at once, and those of iptables-legacy at each `poll`. The switch's own
network namespace is the host's.

New connections thus follow a rule of iptables-legacy up to half a second late. Open direct connections are not reset if
the rules begin by accepting established connections, as those of ufw and firewalld do, because the new rule would not
have stopped them anyway.
"""

import logging
import os
import select
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.containers.supervisor.host_rules.chains import ESTABLISHED, BridgedTraffic
from appswitch.features.containers.supervisor.host_rules.legacy_chains import LegacyChains
from appswitch.features.containers.supervisor.host_rules.nft_chains import NftChains
from appswitch.linux.events.timers import Timer
from appswitch.linux.firewall import nftables, xtables
from appswitch.switch.loop import SupervisorLoop

log = logging.getLogger("appswitch.supervisor")

#: Seconds for which notifications are collected, because an engine changes its rules one at a time.
_COLLECT_TIME = 0.05
_MAX_ATTEMPTS = 5


class RuleEffects(NamedTuple):
    """Whether the host's rules may act on any of a namespace's traffic, and on its open connections."""

    on_any: bool = False
    on_open: bool = False


class HostRulesWatch:
    """`on_change` gets the ID of an engine namespace for which `effects` has a new answer, and should call that."""

    def __init__(self, loop: SupervisorLoop, on_change: Callable[[int], None]) -> None:
        self._loop = loop
        self._on_change = on_change
        #: The traffic of each engine namespace that is on a bridge, and the last answer for it.
        self._watched: dict[int, tuple[Sequence[BridgedTraffic], RuleEffects]] = {}
        self._notifications = -1
        self._timer = Timer(loop, self.poll)
        #: The generation of nftables and the legacy tables as they were last read, and their chains.
        self._version: tuple[int, list[xtables.LegacyTable]] | None = None
        self._chains: list[NftChains | LegacyChains] = []
        self._answers: dict[BridgedTraffic, bool] = {}
        #: Whether some namespaces have not been checked against the rules that were last read.
        self._is_stale = False

    def effects(self, id_: int, traffic: Sequence[BridgedTraffic]) -> RuleEffects:
        """Watch an engine namespace, and return how the host's rules may act on its traffic. Raises OSError."""
        if not traffic:
            self.forget(id_)
            return RuleEffects()
        if self._notifications < 0 and nftables.generation():
            self._notifications = nftables.watch().detach()
            self._loop.watch(self._notifications, select.EPOLLIN, self._on_notification)
        self._read()
        self._watched[id_] = traffic, (answer := self._effects(traffic))
        return answer

    def forget(self, id_: int) -> None:
        for traffic in self._watched.pop(id_, ((), None))[0]:
            self._answers.pop(traffic, None)
            self._answers.pop(_when_open(traffic), None)
        if not self._watched and self._notifications >= 0:
            self._loop.close_later([self._notifications])
            self._notifications = -1

    def poll(self) -> None:
        """Read the rules if they have changed, and report the namespaces for which that matters."""
        if self._watched:
            self._read()
        if self._is_stale:
            self._is_stale = False
            for id_, (traffic, answer) in list(self._watched.items()):
                if self._effects(traffic) != answer:
                    self._on_change(id_)

    def _on_notification(self, _events: int) -> None:
        with suppress(OSError):  # EAGAIN when empty; after ENOBUFS, the next turn continues
            while os.read(self._notifications, 1 << 16):
                pass
        if not self._timer.pending:
            self._timer.start(_COLLECT_TIME)

    def _read(self) -> None:
        """Read the rules again if they have changed. If they cannot be read, `_version` becomes None."""
        for _ in range(_MAX_ATTEMPTS):
            with suppress(OSError):  # a table has changed meanwhile, or descriptors have run out
                generation, tables = version = nftables.generation(), xtables.tables(left_out=("nat",))
                if version != self._version:
                    self._chains = [*map(LegacyChains, tables), *([NftChains()] if generation else [])]
                    self._version, self._answers, self._is_stale = version, {}, True
                return
        if self._version is not None:
            log.warning("the host's firewall rules cannot be read, so containers take their engine's network")
            self._version, self._is_stale = None, True

    def _effects(self, traffic: Sequence[BridgedTraffic]) -> RuleEffects:
        on_any = self._may_affect(traffic)
        return RuleEffects(on_any, on_any and self._may_affect(list(map(_when_open, traffic))))

    def _may_affect(self, traffic: Sequence[BridgedTraffic]) -> bool:
        """Return whether a rule may act on any of this traffic. Errors fail closed."""
        if self._version is None:
            return True
        try:
            for each in traffic:
                if each not in self._answers:
                    self._answers[each] = any(chains.may_affect(each) for chains in self._chains)
        except OSError:  # a set has been deleted meanwhile
            self._is_stale = True
            return True
        return any(self._answers[each] for each in traffic)


def _when_open(traffic: BridgedTraffic) -> BridgedTraffic:
    return traffic._replace(states=(ESTABLISHED,))
