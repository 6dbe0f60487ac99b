"""Each case measures all that its page tells; the programs that it starts are made up, and so are their figures."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench import __main__ as host
from bench.features import udp
from bench.harness import cpu
from bench.harness.lab import Lab, Settings
from bench.harness.procs import Unavailable
from bench.harness.record import Run
from bench.host import allow_list, footprint, forwarders, peers, stores, transactions, web

pytestmark = pytest.mark.tooling

SHORT = Settings(rounds=2, transfer_s=0.01, stream_s=0.01, transactions=1, starts=1, idle_s=0)
#: What programs print, by a word of their command line.
PRINTED = {
    "redis-benchmark": '"GET","5.0"',
    "pgbench": "tps = 5.0",
    "wrk": "Requests/sec: 5.0",
    "client": "1000 2000 3000",
    "ask": "1000",
    "flood": "100",
    "services": "0.5",
}
#: What servers have written once a client has ended.
REPORTED = {"sink": "100 1000000000"}


def said(argv: Sequence[str], texts: dict[str, str]) -> str:
    return next((f"{text}\n" for word, text in texts.items() if word in argv), "")


class Programs:
    """In place of processes."""

    def __init__(self) -> None:
        self.servers: dict[Path, str] = {}

    def spawn(self, argv: Sequence[str], out: Path | None = None, **_: object) -> object:
        if out:
            out.touch()
            self.servers[out] = said(argv, REPORTED)
        return SimpleNamespace(pid=os.getpid(), poll=lambda: None, wait=lambda seconds: 0)

    def run(self, argv: Sequence[str], **_: object) -> str:
        for out, text in self.servers.items():
            with out.open("a") as report:
                report.write(text)
        return said(argv, PRINTED)

    def stop(self, program: object, grace: float = 0) -> None:
        pass


class Switch:
    """In place of a switch: its processes are this one and its parent."""

    def __init__(self, folder: Path) -> None:
        self.run_dir, self.env, self.carried = folder, dict[str, str](), 0
        (folder / "table").mkdir(parents=True)
        (folder / "table" / "data.mdb").write_bytes(bytes(1 << 20))

    def __enter__(self) -> Switch:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def run(self, *argv: str, name: str = "", transport: str = "") -> list[str]:
        return list(argv)

    def wait_service(self, name: str, server: object) -> None:
        pass

    def address(self, name: str) -> str:
        return "100.64.1.1"

    def pids(self) -> dict[int, str]:
        return {os.getpid(): "worker-0", os.getppid(): "relay"}

    def status(self) -> dict[str, Any]:
        self.carried += 10
        return {"counters": {"datagrams": self.carried}}


@pytest.fixture
def lab(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Lab:
    for module in (transactions, web, stores, peers, forwarders, udp):
        for name, stand_in in (
            ("need", lambda *programs: None),
            ("wait_listening", lambda pid, port: None),
            ("_is_bound", lambda pid, port: True),
            ("Namespace", lambda *_, **__: SimpleNamespace(enter=[], pid=1, ip=lambda words: "ok", close=lambda: None)),
            ("_publish", lambda api, port: None),
            ("Bridge", lambda procs, count=2: SimpleNamespace(server=[], client=[], ends=[[]] * count)),
        ):
            monkeypatch.setattr(module, name, stand_in, raising=False)
    made = Lab(Programs(), tmp_path, SHORT)  # type: ignore[arg-type]
    made.compiler = "cc"
    numbers = iter(range(1000))
    monkeypatch.setattr(made, "switch", lambda cpu=None, without="": Switch(tmp_path / f"switch{next(numbers)}"))
    return made


def test_the_host_cases_fill_their_page(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "_database", lambda lab: lambda address, port: ["postgres"])
    monkeypatch.setattr(stores, "postgres_program", lambda name: name)
    monkeypatch.setattr(footprint, "SETTLE_S", 0)
    monkeypatch.setattr(footprint, "_start_idle_programs", lambda lab, switch, count: [None] * count)
    host.measure(lab, [case for case in host.CASES if case != allow_list.CASE])
    assert list(lab.results.gaps()) == []
    text = host.write(Run("2000-01-02", {"AppSwitch": "9.8.7"}, SHORT, lab.results))["performance.md"]
    assert "not measured" not in text


def test_a_missing_peer_is_not_measured(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    def need(program: str) -> None:
        if program == "pasta":
            raise Unavailable("pasta is not installed")

    monkeypatch.setattr(forwarders, "need", need)
    peers.run(lab)
    assert list(lab.results.gaps()) == [(peers.CASE, cell, "pasta", "pasta is not installed") for cell in peers.CELLS]


def test_every_variant_of_a_store_calls_the_same_way(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """redis-benchmark and pgbench look a name up for each connection, which an address would spare them."""
    by_name: dict[str, list[bool]] = {cell: [] for cell in stores.CELLS}

    def ask(*_: object) -> object:
        return lambda cell, host: by_name[cell].append(host[0].isalpha()) or 1.0

    for name in ("_ask_redis", "_ask_postgres"):
        monkeypatch.setattr(stores, name, ask)
    monkeypatch.setattr(stores, "_database", lambda lab: lambda address, port: ["postgres"])
    stores.run(lab)
    assert by_name == {cell: [False] * 4 * SHORT.rounds for cell in stores.CELLS}


def test_runs_of_redis_are_sized_by_the_previous_rate(lab: Lab) -> None:
    counts, rates = [], iter([4000, 10_000, 9000])

    def execute(argv: list[str]) -> str:
        counts.append(int(argv[argv.index("-n") + 1]))
        return f'"GET","{next(rates)}"'

    client = stores.RedisClient(lab, execute, 6379)
    assert [client.new_connections("db") for _ in range(2)] == [10_000, 9000]
    assert counts == [500, 6000, 15_000]


def test_ticks_are_those_of_the_usable_cores() -> None:
    rows = ["cpu  9 9 9 700 70 9 9 24", "cpu0 1 1 1 100 10 1 1 3 50 50", "cpu1 1 1 1 200 20 1 1 5 50 50"]
    ticks = cpu.parse_ticks("\n".join([*rows, "cpu10 1 1 1 400 40 1 1 16", "ctxt 5"]), {0, 1})
    assert (ticks["idle"], ticks["iowait"], ticks["steal"], ticks.total()) == (300, 30, 8, 348)


def test_the_count_of_requests_of_wrk() -> None:
    assert web.parse_count("  4 connections\n  1207 requests in 1.00s, 1MB read\n") == 1207
    with pytest.raises(Unavailable):
        web.parse_count("  0 requests in 1.00s, 0B read\n")


def test_the_udp_cases_fill_their_page(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    udp.measure(lab, ["all"])
    assert list(lab.results.gaps()) == []
    text = udp.PAGE.write(Run("2000-01-02", {"AppSwitch": "9.8.7"}, SHORT, lab.results))["performance.md"]
    assert "not measured" not in text
