"""`make bench WHAT=signing`: measures what signatures and the ledger cost a secure cluster, for docs/results/scale.md.

It times the real code, with the simulator's rows and label, so tests/ must be on the path.
"""

import hashlib
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

from appswitch.cluster import wire
from appswitch.cluster.replica import Replica
from appswitch.features.secure.trust.certificates import Authority, CertificateRequest
from appswitch.features.secure.trust.ledger import HostEndpoint, Ledger, certificate_statement
from appswitch.features.secure.trust.row_signatures import RowSignatures
from appswitch.features.secure.trust.signing import Signer
from appswitch.model.secure import tunnel
from unit.gossip.formed import LABEL

from ..harness import page
from ..harness.lab import Lab
from ..harness.record import Run
from ..report import signing as report
from .scale_scenes import VALUE

_EPOCH = 1 << 32
#: The number of changes in one sample of CPU time.
_CHANGES = 10


def _milliseconds(action: Callable[[], object]) -> float:
    """Return the CPU time that `action` takes."""
    started_at = time.process_time()
    action()
    return 1000 * (time.process_time() - started_at)


def _signer(name: str) -> Signer:
    return Signer(hashlib.sha256(name.encode()).digest())


def _replica(name: str, keys: dict[str, bytes]) -> Replica:
    """Return a replica that signs and verifies, and add its public key to `keys`."""
    replica, signer = Replica(name, _EPOCH), _signer(name)
    keys[name] = signer.public
    replica.signatures = RowSignatures(signer, keys.get, lambda *_: None)
    return replica


def _key(number: int) -> bytes:
    """Return a pseudo-random row key of the same length as a service's."""
    return hashlib.sha224(b"%d" % number).digest()


def change_time(rows: int) -> dict[str, float]:
    """Measure the CPU time for receiving one change of a host with `rows` rows."""
    keys: dict[str, bytes] = {}
    author, reader = _replica("author", keys), _replica("reader", keys)
    author.change({_key(number): VALUE for number in range(rows)})
    reader.alive("author")
    reader.merge(author.states())
    changes = [{_key(number % rows): b"%0120d" % number} for number in range(_CHANGES)]
    messages = [author.change(change).broadcasts[0] for change in changes]
    taking = _milliseconds(lambda: list(map(reader.on_broadcast, messages)))
    assert reader.version("author") == author.version("author"), "a change was refused"
    return {report.taking(rows): taking / _CHANGES}


def join_timer(size: int) -> Callable[[], dict[str, float]]:
    """Return a function that times how a new host merges the rows of all others."""
    keys: dict[str, bytes] = {}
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
    """Return a function that times loading a ledger with a certificate and an endpoint per host."""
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

    statements = [one for number in range(size) for one in statements_of(number)]

    def sample() -> dict[str, float]:
        ledger = Ledger(authority)
        found = {
            report.LEDGER_SIZE: sum(map(len, statements)) / 1000,
            report.LOAD: _milliseconds(lambda: (ledger.merge(statements), ledger.members)),
        }
        assert len(ledger.statements) == 2 * len(ledger.members) == 2 * size, "a statement was refused"
        return found

    return sample


def measure(lab: Lab, cases: Sequence[str]) -> None:
    timers = [ledger_timer(report.HOSTS), join_timer(report.HOSTS)]
    timers += [partial(change_time, rows) for rows in report.ROWS]
    for number in range(lab.settings.rounds):
        lab.say(f"processor time: round {number + 1} of {lab.settings.rounds}")
        for timer in timers:
            for cell, value in timer().items():
                lab.results.add(report.CASE, cell, report.SIGNED, value)


def write(run: Run) -> dict[str, str]:
    return {report.FILE: report.with_section((page.PAGES_DIR / report.FILE).read_text(), run)}


if __name__ == "__main__":
    sys.exit(page.main(page.Page("scale-signing", [report.CASE], measure, write, report.FILE)))
