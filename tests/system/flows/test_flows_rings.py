"""The rings of flows and events, and what is read from them; no process is started."""

import errno
import os
import time
from contextlib import closing
from datetime import datetime
from random import Random

import pytest

from appswitch.cluster.router import other_hosts
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.validation import parse
from appswitch.linux.events import clock
from appswitch.model.telemetry import event
from appswitch.model.telemetry.flow import Flow
from appswitch.switch.queries import history, traffic
from appswitch.switch.queries.view import View
from appswitch.table.store import Table
from appswitch.table.telemetry import denials, events, flows
from appswitch.table.telemetry import history as rings

FLOW = Flow("web", 1, "db", "100.64.0.1", 80, 6)


@pytest.fixture
def table(tmp_path):
    (tmp_path / "state").mkdir()
    with closing(Table(str(tmp_path / "table"))) as made:
        yield made


@pytest.fixture
def ask(tmp_path, table):
    view = View(RunDir(str(tmp_path)), 0, [], 0, 0, [])
    return lambda answer, **message: answer(view, table, parse({"op": answer.__name__, **message}))


@pytest.mark.parametrize("seed", range(5))
def test_each_record_is_read_or_counted_as_lost_during_writes(seed, monkeypatch):
    random, layout = Random(seed), rings.Layout(0, 16, 512)
    memory = memoryview(bytearray(layout.end))
    writer, written = rings.Writer(memory, layout), []
    writer.words[1] = 2**36 - 2048  # positions begin anew soon

    def pread(_, size, at):
        for _ in range(random.randrange(12)):
            written.append(f"{len(written)}" + "x" * random.randrange(1 + 25 * seed))
            writer.add(len(written) - 1, writer.describe(written[-1:]))
        return bytes(memory[at : at + size])

    monkeypatch.setattr(os, "pread", pread)
    seen, read, lost = {}, 0, 0
    for _ in range(300):
        found = rings.read(-1, layout, seen)
        seen, lost = {found.id: found.written}, lost + found.lost
        for number, key, _ in found.records:
            assert (number, found.descriptions[key]) == (read + lost, [written[number]])
            read += 1
    assert min(read, lost) > 100


def test_a_flood_is_bounded_and_reported_and_spares_refusals(table, ask):
    recorder = flows.Recorder(table.directory)
    cursor = ask(history.flows)["cursor"]
    recorder.add(FLOW.denied("no"))
    for _ in range(20_000):
        recorder.add(FLOW, clock.now())
    assert os.path.getsize(f"{table.directory}/flows-1.0") < 1 << 20
    found = ask(history.flows, cursor=cursor, limit=500)
    assert (len(found["flows"]), found["lost"]) == (500, 19_501)
    assert ask(history.flows, cursor=found["cursor"])["flows"] == []
    assert "3,617 older flows were overwritten" in ask(history.flows, client="other")["warnings"][0]
    denied = ask(history.flows, verdicts=["denied"])
    assert ([row["rule"] for row in denied["flows"]], denied["warnings"]) == (["no"], [])
    assert sum(flows.totals(table.directory)["db", "allowed"][1:]) == 20_000


def test_a_frequent_flow_is_not_evicted_and_totals_are_bounded(table, ask):
    recorder = flows.Recorder(table.directory)
    for number in range(2000):
        recorder.add(FLOW._replace(service=f"s{number}", rule="r" * 400))
        recorder.add(FLOW)
    assert [row["service"] for row in ask(history.flows, limit=2)["flows"]] == ["s1999", "db"]
    totals = flows.totals(table.directory)
    assert (len(totals) <= 512, sum(map(sum, totals.values()))) == (True, 4000)


def test_rates_are_of_the_time_that_the_ring_holds():
    records = [(moment * 10**7, 0, moment - 899) for moment in range(900, 1000)]
    for lost, rate in ((0, 10), (900, 100)):
        [(_, load)] = traffic.loads(rings.Reading("", 0, records, {0: FLOW}, lost), 10**10, 10)
        assert (load.connects_per_s, load.quantile(0.5), load.quantile(0.99)) == (rate, 50, 99)


def test_a_full_disk_does_not_stop_recording_and_is_reported(table, ask, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(os, "posix_fallocate", full)
    flows.Recorder(table.directory).add(FLOW)
    assert "was full" in ask(history.flows)["warnings"][0]


@pytest.mark.parametrize("jump", [86400, -86400])
def test_an_event_keeps_its_age_when_the_clock_jumps(table, ask, monkeypatch, jump):
    events.add(table.directory, event.of_keys(["a"], ["a", "b"]))
    real = time.time
    monkeypatch.setattr(time, "time", lambda: real() + jump)
    [row] = ask(history.events, seconds=600)["events"]
    assert -1 < time.time() - datetime.fromisoformat(row["time"]).timestamp() < 600
    assert ask(history.events, seconds=0)["events"] == []


def test_other_hosts_answers_are_checked_and_their_clocks_do_not_count(ask, monkeypatch):
    row = {"time": 1000, "host": "late", "kind": "key", "action": "came", "name": "k", "detail": ""}
    good = {"now": 4600, "rows": [row], "seen": {}, "lost": 0, "warnings": []}
    answers = {"late": good, "a": None, "b": good | {"rows": [row | {"name": {}}]}, "c": good | {"now": 1e99}}
    monkeypatch.setattr(other_hosts, "ask", lambda *_: {"answers": answers, "problems": {}})
    found = ask(history.events, all_hosts=True)
    [shown] = found["events"]
    assert 3599 < time.time() - datetime.fromisoformat(shown["time"]).timestamp() < 4200
    assert found["warnings"] == [f"host {host} is omitted: its response is malformed" for host in "abc"]
    assert len(ask(traffic.traffic, all_hosts=True)["warnings"]) == 4


@pytest.mark.parametrize("wrong", [{"limit": -1}, {"seconds": "1"}, {"cursor": "é"}, {"verdicts": [[]]}, {"client": 1}])
def test_invalid_requests_get_an_error_message(ask, wrong):
    with pytest.raises(SwitchError, match=next(iter(wrong))):
        ask(history.flows, **wrong)


def test_denials_that_repeat_are_counted_and_push_nothing_out(table):
    for client in ["loud", "quiet", *["loud"] * denials.MAX_DENIALS]:
        table.add_denial(client=client, program=1, tags=(), service="db", destination="::1", port=80, rule="no")
    quiet, loud = table.denials()
    assert (quiet["count"], loud["count"]) == (1, denials.MAX_DENIALS + 1)
    assert loud["first"] <= quiet["time"] <= loud["time"]
