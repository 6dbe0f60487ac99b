"""The table counts the hits of injected faults exactly, even for a process whose view of them is stale."""

import time
from contextlib import closing

import pytest

from appswitch.model.faults import InjectedFault, parse_target
from appswitch.model.identity import Refusal
from appswitch.table.faults import MAX_ENDED, MAX_IN_FORCE
from appswitch.table.store import Table


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as opened:
        yield opened


def add(table, **fields):
    return table.faults.add(InjectedFault(0, None, parse_target("db:80"), "refuse", time.monotonic() + 600, **fields))


def test_no_hit_follows_the_first_ones_or_the_end(table):
    limited, other = stale = [add(table, first=2), add(table)]
    assert [table.faults.take(stale) for _ in range(3)] == [limited, limited, other]
    assert [fault.hits for fault in table.faults.end(None)] == [2, 1]
    assert (table.faults.take(stale), table.has_faults()) == (None, False)


def test_the_number_of_faults_is_limited_and_no_id_is_reused(table):
    for _ in range(rounds := MAX_ENDED // MAX_IN_FORCE + 1):
        for _ in range(MAX_IN_FORCE):
            add(table)
        with pytest.raises(Refusal, match="in force already"):
            add(table)
        table.faults.end(None)
    assert (add(table).id, len(table.faults.all())) == (rounds * MAX_IN_FORCE + 1, MAX_ENDED + 1)
