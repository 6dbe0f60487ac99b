"""Filters, narrow terminals and the log's reader; no process is started."""

import os

import pytest

from appswitch.cli.commands import logs
from appswitch.cli.commands.services import COLUMNS
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import GrowingTable
from appswitch.cli.output.listing import row_filter
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control.requests import ListFlows
from appswitch.switch import logfile

WEB = {"name": "web", "vip": "100.64.100.200", "port": 80, "protocol": "tcp", "host": "rack-1-host-2", "program": 1}
WEB |= {"bound": "0.0.0.0", "address": "[fd00::1]:40000", "published": [], "tags": ["group=1", "tier=Front"]}
WEB |= {"balance": "round-robin", "since_s": 100, "state": "up", "state_reason": None}
ROWS = [WEB, WEB | {"name": "web-2", "port": 81, "address": None}, WEB | {"name": None, "port": 82, "tags": []}]


@pytest.mark.parametrize(
    ("filters", "ports"),
    [
        (["name=web"], [80]),
        ([" NAME = 'Web*' "], [80, 81]),
        (["port=80", "port=82"], [80, 82]),
        (["tag=tier=front", "port!=80"], [81]),
        (["tags="], [82]),
        (["address=[fd00::1]:*"], [80, 82]),
    ],
)
def test_filters(filters, ports):
    assert [row["port"] for row in filter(row_filter(COLUMNS, filters), ROWS)] == ports


def test_mistakes_are_reported():
    for text, said in (("web", "COLUMN=VALUE"), ("nmae=web", "did you mean name")):
        with pytest.raises(UsageError, match=said):
            row_filter(COLUMNS, [text])
    for text in ("-1m", "1y", "", "9" * 99 + "s"):
        with pytest.raises(UsageError, match="--since takes a number of seconds, or a time such as"):
            listing.show_history(Values({"--since": [text]}, []), COLUMNS, ListFlows())


@pytest.mark.parametrize("name", ["web", "n" * 63])
def test_essential_columns_fit_in_80_characters(name):
    text = COLUMNS.table([WEB | {"name": name}], 80)
    assert max(map(len, text.splitlines())) <= 80
    assert "".join(line.partition(" ")[0] for line in text.splitlines()[1:]) == name
    assert {"80", WEB["host"], "group=1,tier=Front"} <= set(text.split())


def test_a_followed_table_repeats_its_header_only_when_columns_move():
    table = GrowingTable(["A", "RULE"], [], 80)
    said = [table.add_rows(rows) for rows in ([], [], [["a", "a long \x1b"]], [["aa", "b"]])]
    assert said == ["A  RULE", "", "a  a long \\x1b", "A   RULE\naa  b"]


def test_the_log_is_followed_into_its_next_file(tmp_path):
    log = tmp_path / "log"
    (tmp_path / "log.old").write_text("1\n")
    with log.open("wb", 0) as first:
        first.write(b"2\n3")
        pieces = logs.read_chunks(str(log))
        assert next(pieces) == b"1\n2"
        first.write(b"3\n")
    os.replace(log, f"{log}.old")
    log.write_text("4\n")
    assert next(pieces) == b"33\n4"
    log.unlink()
    assert list(pieces) == [b""]


def test_a_traceback_is_an_error():
    info, error = (f"2026-01-01 10:00:00,000 {level} a[1]: b" for level in ("INFO", "ERROR"))
    text = f"{error}\nTraceback\n x\n{info}\nTraceback\n y\n"
    assert logfile.entries(text) == [(40, f"{error}\nTraceback\n x"), (20, info), (40, "Traceback\n y")]
