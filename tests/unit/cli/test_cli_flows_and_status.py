"""What `flows` shows of repeated flows, and how `status` reads."""

import pytest

from appswitch.cli.commands import flows, status
from appswitch.cli.output import listing
from appswitch.cli.output.repeats import FlowRepeats
from appswitch.cli.parsing.options import Values
from appswitch.model.service import program_of

INSTANCE = 5 << 32 | 1
CHECK = {"time": "2030-01-01T12:00:00Z", "client": "shop/db", "program": program_of(INSTANCE), "client_host": None}
CHECK |= {"service": "shop/db", "destination": "100.64.0.1", "port": 5432, "protocol": "tcp", "instance": INSTANCE}
CHECK |= {"host": None, "transport": "tcp", "verdict": "allowed", "rule": "group", "setup_us": 80, "dns_name": None}
FAILED_CHECK = CHECK | {"service": "shop", "destination": "::1", "instance": None, "verdict": "refused"}
QUERY = CHECK | {"client": "shop/api", "program": CHECK["program"] + 1}
VISIT = QUERY | {"client": "visitor", "program": None}


@pytest.fixture
def shown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    """Return the output of `flows` for one visit, which 300 rounds of health checks have followed."""
    recorded = [VISIT, *(flow | {"setup_us": number} for number in range(300) for flow in (CHECK, QUERY))]
    monkeypatch.setattr(listing, "ask", lambda _, query: {"flows": recorded[-query.limit :], "warnings": []})

    def run(width: int | None, **options: str) -> str:
        monkeypatch.setattr("appswitch.cli.output.formatting.terminal_width", lambda: width)
        monkeypatch.setattr(flows, "terminal_width", lambda: width)
        assert flows.main(Values({f"--{name}": [value] for name, value in options.items()}, [])) == 0
        return capsys.readouterr().out

    return run


def test_repeats_share_a_row_and_do_not_push_out_other_flows(shown) -> None:
    header, *lines = map(str.split, shown(80).splitlines())
    rows = [dict(zip(header[1:], line[1 - len(header) :], strict=True)) for line in lines]
    assert [(row["CLIENT"], row["COUNT"]) for row in rows] == [
        ("visitor", "1"),
        ("shop/db", "300"),
        ("shop/api", "300"),
    ]
    assert "visitor" not in shown(80, last="2")


def test_a_pipe_keeps_its_columns_and_loses_only_repeated_checks(shown) -> None:
    header, *lines = shown(None).splitlines()
    assert header.split() == shown(None, all="").split()[:9]
    assert [line.split()[-8] for line in lines] == ["shop/api"] * 98 + ["shop/db", "shop/api"]


def test_all_and_json_list_every_flow(shown) -> None:
    assert len(shown(80, all="").splitlines()) == 101
    assert shown(80, output="json").count('"client": "shop/db"') == 50
    assert "count" not in shown(80, output="json")


def test_following_prints_a_check_when_its_outcome_changes() -> None:
    arrivals = [FAILED_CHECK, FAILED_CHECK, CHECK, QUERY, CHECK, QUERY, FAILED_CHECK, CHECK, CHECK]
    repeats = FlowRepeats(merge_all=False)
    printed = [flow for arrival in arrivals for flow in repeats.unseen([arrival])]
    assert printed == [FAILED_CHECK, CHECK, QUERY, QUERY, FAILED_CHECK, CHECK]


STATUS = {"version": "1.0", "gateway": None, "run_dir": "/run/appswitch", "uptime_s": 5, "cluster": None}
STATUS |= {"programs": 2, "services": 3, "restarts": 0, "processes": [], "fenced": [], "unserved": [], "problems": []}
STATUS |= {"log": "/run/appswitch/switch.log", "core": {"compiled": True, "reason": None}, "launched": 0}
STATUS |= {"epoll_reader": {"in_use": True, "reason": None}}
STATUS |= {"counters": {}, "missing": [{"feature": "veth", "since": "CONFIG_VETH", "without": "40 µs more"}]}
LISTENERS = [{"name": "shop", "part": part, "vip": "100.64.0.1", "host": None} for part in ("db", "db", "web")]


@pytest.mark.parametrize("width", [80, None])
def test_status_begins_with_its_problems(width: int | None) -> None:
    problem = "services that are not up: fix-login-redirect.shop/web:8000 (draining); see `appswitch services`"
    assert "problems" in "".join(status.describe(STATUS, LISTENERS, width, show_all=False).splitlines()[:2])
    lines = status.describe(STATUS | {"problems": [problem]}, LISTENERS, width, show_all=False).splitlines()
    assert "services that are not up" in lines[1]
    assert width is None or max(map(len, lines)) <= width


def test_a_terminal_gets_the_internals_only_on_request() -> None:
    assert "40 µs" not in status.describe(STATUS, LISTENERS, 80, show_all=False)
    assert "40 µs" in status.describe(STATUS, LISTENERS, 80, show_all=True)


def test_status_counts_services_as_the_map_does_and_listeners_as_services_does() -> None:
    assert "2 (3 listeners)" in status.describe(STATUS, LISTENERS, 80, show_all=False)
    cluster = [row | {"host": "a"} for row in LISTENERS] + [{"name": None, "vip": "100.64.0.9", "host": "b"}]
    assert "3 (4 listeners, 3 on this host)" in status.describe(STATUS, cluster, 80, show_all=False)
