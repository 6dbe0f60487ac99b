"""One call records a denial in the counter, the flows and the list of denials."""

from contextlib import closing
from unittest.mock import Mock

import lmdb
import pytest

from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.model.telemetry.flow import Flow
from appswitch.table.store import Table
from appswitch.table.telemetry import flows
from appswitch.table.telemetry.outcomes import Outcomes


@pytest.mark.parametrize("writable", [True, False])
def test_a_denial_is_recorded_as_far_as_the_table_allows(tmp_path, writable):
    counted, flow = [], Flow("web", 7, "db", "10.0.0.1", 80, 6)
    with closing(Table(str(tmp_path / "table"))) as table:
        if not writable:
            table.add_denial = Mock(side_effect=lmdb.Error)
        Outcomes(table, counted.append).denied(Party("web"), "db", (pack("10.0.0.1"), 80), "no", flow)
        assert counted == ["denied"]
        assert list(flows.totals(table.directory)) == [("db", "denied")]
        assert [(row["client"], row["program"], row["rule"]) for row in table.denials()] == [
            ("web", 7, "no")
        ] * writable
