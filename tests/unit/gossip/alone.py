"""One gossip member whose peers the test plays."""

import random
from collections import Counter
from dataclasses import replace

from appswitch.cluster.gossip import envelope, wire
from appswitch.cluster.gossip.core import Core
from appswitch.cluster.gossip.effect import Effect, SendDatagram, Stream
from appswitch.cluster.gossip.settings import LAN, NodeSettings, Timings
from appswitch.cluster.gossip.wire import Alive, Message, Ping

from .simulator import PORT

NEW, OLD = bytes([1, 5, 2, 1, 1, 1]), bytes([1, 2, 2, 1, 1, 1])


class Alone:
    """One member whose peers are this test."""

    def __init__(self, peers: int, timings: Timings = LAN, versions: bytes = NEW) -> None:
        self.counts: Counter[str] = Counter()
        made = NodeSettings(name="me", bind=("10.0.0.1", PORT), timings=replace(timings, push_pull_interval=1e9))

        def count(name: str, n: int) -> None:
            self.counts[name] += n

        self.core = Core(made, made.bind, rng=random.Random(1), count=count, local_state=lambda join: b"", now=0.0)
        self.now = 0.0
        self.streams: list[Stream] = []
        self.said: list[tuple[float, str, Message]] = []
        for number in range(peers):
            alive = Alive(1, f"p{number}", bytes([10, 0, 1, number]), PORT, b"", versions)
            self.hear(alive, 0)
        self.core._outbox.broadcasts.clear()
        self.said.clear()

    def hear(self, message: Message, peer: int) -> None:
        self._take(self.core.receive(wire.encode(message), (f"10.0.1.{peer}", PORT), self.now))

    def run(self, until: float) -> None:
        while self.core.due() <= until:
            self.now = max(self.now, self.core.due())
            self._take(self.core.tick(self.now))
        self.now = until

    def _take(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, SendDatagram):
                datagram = effect.data
                for part in envelope.Envelope("", None, 1400).unwrap(datagram):
                    self.said.append((self.now, effect.to[0], wire.decode(part)))
            elif isinstance(effect, Stream):
                self.streams.append(effect)

    def of(self, kind: type) -> list[tuple[float, str, Message]]:
        return [said for said in self.said if isinstance(said[2], kind)]

    def begin(self) -> tuple[float, Ping]:
        """Run until it asks somebody."""
        while not self.of(Ping):
            self.run(self.core.due())
        when, _, ping = self.of(Ping)[0]
        assert isinstance(ping, Ping)
        return when, ping
