"""`make sim-signing`: measures what signatures and the ledger cost a secure cluster, for docs/results/scale.md.

Bytes and signature checks are counted in the simulator, so tests/ must be on the path. CPU time is the real code's.
"""

from __future__ import annotations

import hashlib
import statistics
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from appswitch.cluster import wire
from appswitch.cluster.replica import Replica
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.features.secure.trust.ledger import HostEndpoint, Ledger, certificate_statement
from appswitch.features.secure.trust.row_signatures import RowSignatures
from appswitch.features.secure.trust.signing import SIGNATURE_SIZE, Signer
from appswitch.model.secure import tunnel
from unit.gossip.formed import KEYS, LABEL, formed, shortcuts
from unit.gossip.simulator import Host, World
from unit.gossip.tables import Tables, tables

from ..harness import page
from ..harness.lab import Lab
from ..harness.record import Run
from ..report import signing as report
from .scale_scenes import VALUE, timings

_EPOCH = 1 << 32
#: The simulated seconds after which no host gossips a change any more.
_SETTLED = 2.0
#: The number of changes in one sample of CPU time.
_CHANGES = 10


class _Counter:
    """A fake signer. Its signatures have the real size, but it only counts verifications."""

    checks = 0

    def sign(self, version: tuple[int, int], rows: Mapping[bytes, bytes]) -> bytes:
        return bytes(SIGNATURE_SIZE)

    def verify(self, host: str, version: tuple[int, int], rows: Mapping[bytes, bytes], signature: bytes) -> bool:
        self.checks += 1
        return len(signature) == SIGNATURE_SIZE


class _SignedTables(Tables):
    def __init__(self, world: World, host: Host) -> None:
        super().__init__(world, host)
        self.replica.signatures = _Counter()


def _checks(host: Host) -> int:
    counter = tables(host).replica.signatures
    return counter.checks if isinstance(counter, _Counter) else 0


def simulate(size: int, signed: bool) -> dict[str, float]:
    """Simulate one change and then one join. The seed is the same with and without signatures."""
    world, kind = World(1, timings(size)), _SignedTables if signed else Tables
    world.keep_events = False
    hosts = formed(world, size, lambda number: {b"s%d" % number: VALUE}, kind)
    author, *others = hosts

    def sent_in(seconds: float) -> float:
        before = sum(host.sent_octets for host in hosts)
        world.run(seconds)
        return (sum(host.sent_octets for host in hosts) - before) / size

    def settle(origin: Host) -> float:
        """Run until all hosts have the rows of `origin`. Return the mean bytes that a host has sent."""
        sent, rows = sent_in(_SETTLED), tables(origin).replica.rows(origin.name)
        assert all(tables(host).replica.rows(origin.name) == rows for host in hosts), "a host has missed a row"
        return sent

    world.run(1.0)
    at_rest = sent_in(1.0)
    tables(author).change({b"news": VALUE})
    found = {report.SENT: settle(author) - at_rest * _SETTLED}
    found[report.CHANGE_CHECKS] = statistics.fmean(map(_checks, others))

    before = author.stream_octets
    new = world.add("new", delegate=kind, label=LABEL, keys=KEYS)
    tables(new).change({b"news": VALUE})
    world.join(new, author)
    world.run(0.02)
    tables(new).announce()
    settle(new)
    return found | {
        report.JOIN_SENT: (author.stream_octets - before) / 1000,
        report.JOIN_CHECKS: statistics.fmean(map(_checks, others)) - found[report.CHANGE_CHECKS],
        report.NEW_CHECKS: _checks(new),
    }


def _milliseconds(action: Callable[[], object]) -> float:
    """Return the CPU time that `action` takes."""
    started_at = time.process_time()
    action()
    return 1000 * (time.process_time() - started_at)


def _signer(name: str) -> Signer:
    return Signer(hashlib.sha256(name.encode()).digest())


def _replica(name: str, keys: dict[str, bytes] | None) -> Replica:
    """Return a replica and add its public key to `keys`. If `keys` is None, it neither signs nor verifies."""
    replica = Replica(name, _EPOCH)
    if keys is not None:
        signer = _signer(name)
        keys[name] = signer.public
        replica.signatures = RowSignatures(signer, keys.get, lambda *_: None)
    return replica


def _key(number: int) -> bytes:
    """Return a pseudo-random row key of the same length as a service's."""
    return hashlib.sha224(b"%d" % number).digest()


def change_time(rows: int, signed: bool) -> dict[str, float]:
    """Measure the CPU time of one change on a host with `rows` rows, both for that host and for a receiver."""
    keys: dict[str, bytes] | None = {} if signed else None
    author, reader = _replica("author", keys), _replica("reader", keys)
    author.change({_key(number): VALUE for number in range(rows)})
    reader.alive("author")
    reader.merge(author.states())
    changes = [{_key(number % rows): b"%0120d" % number} for number in range(_CHANGES)]
    messages: list[bytes] = []
    making = _milliseconds(lambda: messages.extend(author.change(change).broadcasts[0] for change in changes))
    taking = _milliseconds(lambda: list(map(reader.on_broadcast, messages)))
    assert reader.version("author") == author.version("author"), "a change was refused"
    return {report.making(rows): making / _CHANGES, report.taking(rows): taking / _CHANGES}


def join_timer(size: int, signed: bool) -> Callable[[], dict[str, float]]:
    """Return a function that times how a new host merges the rows of all others."""
    keys: dict[str, bytes] | None = {} if signed else None
    entries = []
    for number in range(size):
        replica = _replica(f"n{number}", keys)
        replica.change({_key(number): VALUE})
        entries += [[*entry[:3], list((entry[3] or {}).items())] for entry in wire.read_states(replica.states(), 1, 2)]
    states = wire.pack(entries)

    def sample() -> dict[str, float]:
        new = _replica("new", keys)
        taken = _milliseconds(partial(new.merge, states))
        assert all(new.last_rows(f"n{number}") for number in range(size)), "a state was refused"
        return {report.JOIN_TIME: taken}

    return sample


def ledger_timer(size: int) -> Callable[[], dict[str, float]]:
    """Return a function that times loading and extending a ledger with a certificate and an endpoint per host."""
    admin = _signer("admin")
    authority = Authority.create(admin, LABEL)
    empty, taken = Ledger(authority), set[str]()

    def statements_of(number: int) -> list[bytes]:
        signer = _signer(name := f"host-{number}")
        taken.add(address := tunnel.free_address(signer.public, taken))
        der = authority.issue(
            admin, CertificateRequest(name, signer.public, signer.secret), address, "0" * 12, number + 2
        )
        endpoint = HostEndpoint(f"10.0.{number >> 8}.{number & 255}", 7942, bytes(8), False)
        return [certificate_statement(der), empty.endpoint_statement(signer, endpoint)]

    statements, more = [one for number in range(size) for one in statements_of(number)], statements_of(size)

    def sample() -> dict[str, float]:
        ledger = Ledger(authority)
        found = {
            report.LEDGER_SIZE: sum(map(len, statements)) / 1000,
            report.LOAD: _milliseconds(lambda: (ledger.merge(statements), ledger.members)),
            report.ADD: _milliseconds(lambda: (ledger.merge(more), ledger.members, ledger.digest)),
        }
        assert len(ledger.statements) == 2 * len(ledger.members) == 2 * (size + 1), "a statement was refused"
        return found

    return sample


def measure(lab: Lab, cases: Sequence[str]) -> None:
    def add(variant: str, figures: Mapping[str, float]) -> None:
        for cell, value in figures.items():
            lab.results.put(report.CASE, cell, variant, [*lab.results.get(report.CASE, cell, variant).samples, value])

    timers = [(report.SIGNED, ledger_timer(report.HOSTS))]
    for variant in report.VARIANTS:
        timers += [(variant, partial(change_time, rows, variant == report.SIGNED)) for rows in report.ROWS]
        timers += [(variant, join_timer(report.HOSTS, variant == report.SIGNED))]
    for number in range(lab.settings.rounds):
        lab.say(f"processor time: round {number + 1} of {lab.settings.rounds}")
        for variant, timer in timers:
            add(variant, timer())
    for variant in report.VARIANTS:
        lab.say(f"simulating {report.HOSTS:,} hosts, {variant}")
        with shortcuts():
            add(variant, simulate(report.HOSTS, variant == report.SIGNED))


def write(run: Run) -> dict[str, str]:
    return {report.FILE: report.with_section((page.PAGES_DIR / report.FILE).read_text(), run)}


if __name__ == "__main__":
    sys.exit(page.main(page.Page("scale-signing", [report.CASE], measure, write, report.FILE)))
