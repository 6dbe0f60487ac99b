"""The metrics, as Prometheus and its tools see them."""

import json
import re
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlencode

import pytest

from appswitch.switch.api import metrics, server, web
from support.modes import MYSELF
from support.needs import need
from support.program import wait_until
from system.api.shop import Shop, fetch, free_port

DOCS = Path(__file__).parents[3] / "docs"
ALERTS, DASHBOARD = DOCS / "monitoring/alerts.yml", DOCS / "monitoring/dashboard.json"


@pytest.fixture(scope="module")
def text(shop: Shop) -> str:
    shop.web("[hear('db', 5432) for _ in range(3)]")
    assert shop.guest.errno("call('db', 5432)")
    shop.actor(None)("greet(listen(70), ''); hear('127.0.0.1', 70)")
    return shop.client.metrics()


def test_metrics_count_flows_refusals_and_instances(text: str) -> None:
    assert {
        'appswitch_flows_total{service="db",verdict="allowed"} 3',
        'appswitch_flows_total{service="db",verdict="denied"} 1',
        'appswitch_flow_setup_seconds_count{service="db"} 3',
        'appswitch_refusals_total{reason="policy"} 1',
        'appswitch_service_instances{service="db",state="up"} 2',
        'appswitch_cluster_members{state="alive"} 1',
        "appswitch_programs 4",
    } <= set(text.splitlines())


@pytest.mark.parametrize(("id_", "number"), [(None, 0), ("12-9f86d081884c", 12)])
def test_the_policy_version_is_its_number(shop: Shop, id_: str | None, number: int) -> None:
    status = shop.client.status()
    found = metrics.families({**status, "policy": status["policy"] | {"id": id_}}, [], [], [])
    assert f"appswitch_policy_version {number}" in metrics.render(found, metrics.PROMETHEUS).splitlines()


@pytest.mark.extended
def test_promtool_finds_nothing(text: str) -> None:
    done = subprocess.run([need("promtool"), "check", "metrics"], input=text, capture_output=True, text=True)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
    subprocess.run([need("promtool"), "check", "rules", ALERTS], check=True)


def test_no_label_reveals_clients_tags_or_addresses(text: str) -> None:
    labels = re.findall(r'(\w+)="([^"]*)"', text)
    few = {"service", "verdict", "le", "state", "reason", "result", "transport", "version", "core", "direction"}
    few |= {"kind", "role"}
    assert {name for name, _ in labels} == few
    assert not [value for _, value in labels if re.search(r"guest|shop|root|python3|(\d+\.){3}\d", value)]


def test_many_services_make_a_bounded_number_of_series(shop: Shop) -> None:
    rows = [{"name": f"s{n}", "host": "one", "state": "up"} for n in range(3 * metrics.MAX_SERVICES)]
    [family] = [f for f in metrics.families(shop.client.status(), [], rows, []) if f.name == "service_instances"]
    assert len(family.samples) == metrics.MAX_SERVICES + 1
    assert sum(sample.value for sample in family.samples) == len(rows)


@pytest.mark.security
def test_the_port_is_on_loopback_and_has_only_metrics(shop: Shop, text: str) -> None:
    socket.create_server(("127.0.0.2", shop.metrics_port)).close()
    assert fetch(shop.metrics_port, "/v1/programs")[0].status == 404
    response, body = fetch(shop.metrics_port, "/metrics", Accept="application/openmetrics-text;version=1.0.0")
    assert response.headers["Content-Type"] == metrics.OPENMETRICS
    assert "# TYPE appswitch_flows counter\n" in body
    assert "# UNIT appswitch_uptime_seconds seconds\n" in body
    assert body.endswith("\n# EOF\n")


def test_the_docs_name_only_metrics_that_exist(text: str) -> None:
    for path in (ALERTS, DASHBOARD, DOCS / "reference/api.md"):
        assert (
            set() < set(re.findall(r"appswitch_[a-z_]+", path.read_text())) <= set(re.findall(r"appswitch_\w+", text))
        )


@pytest.mark.extended
def test_prometheus_scrapes_them_and_fills_each_panel(shop: Shop, text: str, tmp_path: Path) -> None:
    targets = [{"targets": [f"127.0.0.1:{shop.metrics_port}"]}]
    job = {"job_name": "appswitch", "scrape_interval": "2s", "static_configs": targets}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    port = free_port()
    options = [f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/data"]
    server = shop.switch.start([need("prometheus"), *options, f"--web.listen-address=127.0.0.1:{port}"], "prom", MYSELF)

    def query(expression: str) -> Any:
        expression = expression.replace("$__rate_interval", "5m").replace("$instance", ".*").replace("$service", ".*")
        with suppress(ConnectionError, ValueError):  # it is not up yet
            return json.loads(fetch(port, f"/api/v1/query?{urlencode({'query': expression})}")[1])["data"]["result"]

    try:
        wait_until(lambda: query("rate(appswitch_flows_total[5m])"), lambda: f"two scrapes: {server}")
        for panel in json.loads(DASHBOARD.read_text())["panels"]:
            assert all(query(target["expr"]) for target in panel["targets"]), panel["title"]
    finally:
        server.stop()


def test_the_port_asks_the_switch_once_a_second_at_most(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, collected = SimpleNamespace(), []
    monkeypatch.setattr(server, "time", clock)
    monkeypatch.setattr(metrics, "collect", lambda _: collected.append(clock.monotonic()) or [])
    port = server.MetricsPort(dict)
    for now in (10.0, 10.9, 11.1):
        clock.monotonic = lambda now=now: now
        port.answer(web.HttpRequest("GET", "/metrics", "", {}))
    assert collected == [10.0, 11.1]
