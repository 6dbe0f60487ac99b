"""Runs the relay's datagram path in the test's own process."""

import itertools
import socket
from collections import Counter
from pathlib import Path
from types import ModuleType

from appswitch.control.channel import codec, messages
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.relay.packets import packets
from appswitch.relay.relay import Relay
from appswitch.table import store
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from support.program import DEADLINE


class Counts(Counter[str]):
    def add(self, name: str, n: int = 1) -> None:
        self[name] += n


class NoNames:
    def addresses(self, name: str) -> list[str] | None:
        return None

    def names(self, address: str) -> list[str]:
        return []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        return False


class Bench:
    """A relay with a table; programs that take every datagram, for nobody can be asked."""

    def __init__(self, directory: Path, stats: Counters | None = None, core: ModuleType | None = None) -> None:
        (directory / "table").mkdir()
        store.make(str(directory / "table"))
        self.table = Table(str(directory / "table"))
        self.control, self.theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.stats = stats or Counts()
        self.relay = Relay(
            self.theirs,
            NoNames(),
            self.table,
            domain="appswitch",
            virtual_range="100.64.0.0/10",
            run_dir=str(directory),
            upstreams=["127.0.0.1:9"],
            stats=self.stats,
            core=core,
        )
        self.numbers = itertools.count(1)

    def attach(self, vip: str, kind: str = "tun", identity: Identity | None = None, **fields: object) -> socket.socket:
        ours, device_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        identity = identity or Identity(None, pack(vip), (), 0)
        with device_end:
            message = messages.AttachDevice(
                next(self.numbers), kind, [vip], device_end.fileno(), identity=identity, **fields
            )
            codec.send(self.control, message)
            self.turn()
        ours.settimeout(DEADLINE)
        return ours

    def turn(self) -> None:
        self.relay._loop.turn(0)

    def fd(self, number: int) -> int:
        return self.relay._programs.get(number).fd

    def close(self) -> None:
        self.relay.close()
        self.table.close()
        self.theirs.close()
        self.control.close()


A, B, C = "10.0.0.1", "10.0.0.2", "10.0.0.3"


def datagram(source: str, source_port: int, destination: str, port: int, payload: bytes = b"payload") -> bytes:
    made = packets.udp(socket.inet_aton(source), source_port, socket.inet_aton(destination), port, payload)
    assert made is not None
    return made
