"""Replays one short history. long_mixed_features.py draws longer ones."""

from pathlib import Path

import pytest

from system.mixed import history

pytestmark = pytest.mark.slow


@pytest.mark.security
def test_a_tag_a_list_and_a_cut_hold_across_a_restart(cluster):
    history.play(history.parse(Path(__file__).with_name("short_history.jsonl").read_text()), cluster)
