"""The benchmark of application stacks, and the counts of traps that it shares with those of containers and pods."""

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.features import kubernetes
from bench.harness import machine, page, traps
from bench.harness.lab import FULL, Lab
from bench.harness.record import Run
from bench.harness.stats import Load
from bench.report import workloads as report
from bench.workloads import stacks
from bench.workloads.__main__ import PAGE, WORKLOADS

from support.needs import need

pytestmark = pytest.mark.tooling


def rows(text, title):
    """Return the other cells of each table row that has this title."""
    lines = [line for line in text.splitlines() if line.startswith(f"| {title}  ") or line.startswith(f"| {title} |")]
    return [[cell.strip() for cell in line.split("|")[2:-1]] for line in lines]


@pytest.fixture
def results_dir(monkeypatch, tmp_path):
    monkeypatch.setattr(page, "ROOT", tmp_path / "checkout")
    monkeypatch.setattr(page, "RESULTS_DIR", tmp_path / "results")
    monkeypatch.setattr(machine, "describe", lambda: {"AppSwitch": "9.8.7"})
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin:/sbin")
    return tmp_path / "results"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_real_workloads_are_counted_and_failed_requests_fail_the_run(results_dir, monkeypatch, capsys):
    for program in ("curl", "dnsmasq", "ip", "nft", "nginx", "wrk"):
        need(program)

    def failing(stack):
        stacks.start_nginx(stack, "if ($http_user_agent !~ curl) { return 503; } return 200;")
        return stacks._wrk(stack, stack.network.address(stacks.WEB))

    monkeypatch.setitem(WORKLOADS, "nginx-kept", failing)
    networks = [report.NATIVE, report.BRIDGE, report.FLOOR, report.APPSWITCH]
    options = ["--only", "outside-allowed,nginx-kept", "--networks", ",".join(networks), "--rounds", "1"]
    assert page.main(PAGE, options) == 1
    results = Run.load((results_dir / "workload-benchmarks-part.json").read_text()).results
    assert [gap[1:3] for gap in results.gaps()] == [("nginx-kept", network) for network in networks]
    assert "not measured: workloads, nginx-kept, AppSwitch, run 1 of 1: wrk reports Non-2xx" in capsys.readouterr().err
    assert all(results.median(report.CASE, "outside-allowed", network) for network in networks)
    assert results.median(traps.traps_case(report.CASE), "outside-allowed", traps.TRAPS) >= 1
    assert not page.ROOT.exists(), "a partial run writes no page"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_the_switchs_time_includes_the_tracers(results_dir, monkeypatch, capsys):
    for program in ("dnsmasq", "ip", "nft"):
        need(program)

    def signalled(stack):
        """Return a client that gives only a tracer work."""
        script = stack.file("signalled.py")
        script.write_text((Path(__file__).parent / "src/signalled.py").read_text())
        os.mkfifo(requests := stack.file("requests"))
        stack.serve(stacks.WEB, [sys.executable, str(script), str(requests)])

        def client():
            requests.write_text("")
            return Load(int(requests.read_text()), 1.0)

        return client

    monkeypatch.setitem(WORKLOADS, "nginx-kept", signalled)
    options = ["--only", "nginx-kept", "--networks", report.APPSWITCH, "--rounds", "1"]
    assert (
        page.main(
            PAGE,
            [
                *options,
                "--compare",
                f"{report.APPSWITCH} restart-calls=always",
                "--compare",
                f"{report.APPSWITCH} restart-calls=never",
            ],
        )
        == 0
    )
    times = {
        row[0].split()[-1]: float(row[2].replace(",", ""))
        for row in rows(capsys.readouterr().out, "nginx-kept")
        if len(row) == 4
    }
    assert times["always"] > 3 * times["never"] + 5, times


def test_the_page_divides_within_rounds_and_the_counts_are_printed():
    assert list(report.WORKLOADS) == list(WORKLOADS)
    run = Run("2000-01-02", {"AppSwitch": "9.8.7", "Commit": "abc1234", "gunicorn": "20.1"}, FULL)
    run.results.put(report.CASE, "gunicorn", report.BRIDGE, [100, 200, 400])
    run.results.put(report.CASE, "gunicorn", report.APPSWITCH, [90, 100, 320])
    before = {"traps": 50, "core_calls": 40, "python_events": 7}
    after = {"traps": 650, "core_calls": 500, "python_events": 12}
    traps.record(run.results, report.CASE, "gunicorn", before, after, 100)
    files = PAGE.write(run)
    text = files["performance.md"]
    [rates], [counts] = (rows(each, "gunicorn behind nginx") for each in (text, PAGE.details(run)))
    assert rates == ["200 (100 to 400)", "0.80 (0.50 to 0.90)"]
    assert counts[:3] == ["6.00", "1.40", "0.05"]
    assert "abc1234" in text
    assert "PHP" not in text, "a workload that was not run has no row"
    assert "0.80" in ElementTree.fromstring(files["workloads.svg"]).itertext()


def test_options_choose_what_is_measured(results_dir, capsys):
    calls = []

    def measure(lab, cases):
        calls.append((cases, lab.networks, lab.settings.rounds, lab.settings.requests_s))

    made_up = page.Page(
        "name", ["go", "udp"], measure, lambda run: {"performance.md": "text"}, networks=report.NETWORKS
    )
    for arguments in ("--only udp,go --only udp --networks bridge,appswitch --rounds 2 --seconds 3", "--no-write"):
        assert page.main(made_up, arguments.split()) == 0
    assert calls == [(["udp", "go"], ["bridge", "AppSwitch"], 2, 3), (["go", "udp"], [], FULL.rounds, 1)]
    assert not page.ROOT.exists()
    for arguments, message in (("--only rust", "choose from go, udp"), ("--seconds 0.5", "whole number from 1 to")):
        with pytest.raises(SystemExit):
            page.main(made_up, arguments.split())
        assert message in capsys.readouterr().err


def test_the_counts_of_pods_are_those_of_all_nodes(tmp_path):
    counters = {"traps": 0, "core_calls": 0, "python_events": 0}

    def wrk(pod, script):
        counters.update(traps=150, core_calls=100)
        return "  100 requests in 1.00s, 1MB read\nRequests/sec: 100.0\n"

    cluster = SimpleNamespace(nodes=[SimpleNamespace(until=lambda script: json.dumps({"counters": counters}))] * 2)
    pods = SimpleNamespace(lab=cluster, runtime="appswitch", sh=wrk, flows=lambda pod: [{"transport": "unix"}])
    lab = Lab(None, tmp_path, FULL)
    assert kubernetes._requests(lab, pods, kubernetes.report.NEW) == 0.1
    text = kubernetes.PAGE.details(Run("2000-01-02", {}, FULL, lab.results))
    assert rows(text, kubernetes.report.NEW) == [["3.00", "1.00", "0.00"]]


def test_a_probe_of_a_port_that_does_not_answer_ends_soon():
    codes = []
    stack = SimpleNamespace(
        network=SimpleNamespace(address=lambda _: "127.0.0.1"),
        wait=lambda *probe: codes.append(subprocess.run(probe, timeout=20).returncode),
    )
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        for _ in range(2):  # the first fills the queue
            stacks.Stack.wait_for_port(stack, stacks.APP, listener.getsockname()[1])
    assert [code == 0 for code in codes] == [True, False]
