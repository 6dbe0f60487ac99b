"""The benchmark of failures under pressure."""

import os
from dataclasses import replace

import pytest
from bench.harness.lab import FULL, Lab
from bench.harness.procs import Procs
from bench.harness.record import Run
from bench.pressure.__main__ import PAGE
from bench.pressure.situations import SITUATIONS
from bench.report import pressure as report

from support.needs import need

pytestmark = pytest.mark.tooling


def test_the_page_marks_what_fails_more_often_than_on_the_bridge():
    assert list(report.ROWS) == list(SITUATIONS)
    run = Run("2000-01-02", {"AppSwitch": "9.8.7"}, replace(FULL, scale=10))
    for network, failures in ((report.BRIDGE, 2), (report.TWO_HOSTS, 2), (report.SECURE, 3)):
        run.results.put("burst", report.FAILURES, network, [failures])
    run.results.put("burst", report.MEMORY, report.SECURE, [50, 90, 70, 60])
    text = " ".join(PAGE.write(run)[PAGE.file].split())
    assert "| 30,000 datagrams at once to a service | 2 | - | 2 | **3** |" in text
    assert "| 50 / 90 / 60 |" in text
    assert report.ROWS["paused"].title not in text


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_only_the_clients_that_a_firewall_refuses_count_as_failures(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin:/sbin")
    for program in ("ip", "nft", "redis-server"):
        need(program)
    paused = SITUATIONS["paused"]

    def behind_a_firewall(network):
        # The rule cannot affect AppSwitch on one host, whose connections do not use this port.
        network.far.namespace.drop("tcp dport 6379", verdict="reject with tcp reset")
        return paused(network)

    monkeypatch.setitem(SITUATIONS, "paused", behind_a_firewall)
    monkeypatch.setitem(report.ROWS, "paused", report.Row("clients", 5))
    monkeypatch.setattr(report, "RECOVERY_SECONDS", 0)
    with Procs() as procs:
        lab = Lab(procs, tmp_path, replace(FULL, scale=2), networks=[report.BRIDGE, report.ONE_HOST])
        PAGE.measure(lab, ["paused"])
    assert not list(lab.results.gaps())
    for cell, expected in ((report.FAILURES, [10, 0]), (report.AFTERWARDS, [5, 0])):
        assert [lab.results.median("paused", cell, network) for network in lab.networks] == expected
    assert lab.results.median("paused", report.BYSTANDER, report.BRIDGE) > 0
    assert lab.results.median("paused", report.MEMORY, report.ONE_HOST) > 0
