"""A small part of what `make bench WHAT=scale` measures."""

import math
import statistics
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[3]))

from bench.report.scale import SERF_SHARE, SHARES, finite, percentile, serf, suspicion
from bench.simulation.scale_scenes import play

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]

#: Protocol periods until a death is suspected, on average; octets in streams that a newcomer costs each of the others.
DETECTION, JOINING = 1.6, 250
#: gossip's curve as Serf publishes it, in seconds: 50, 90, 99 and 99.99 % of so many hosts, without loss.
PUBLISHED = {10: (0.4, 0.8, 1.0, 1.6), 100: (0.8, 1.0, 1.4, 2.0), 1000: (1.0, 1.4, 1.6, 2.2)}
SERF_SHARES = (*SHARES[:-1], SERF_SHARE)


def test_serfs_figures_are_those_that_it_publishes() -> None:
    for size, times in PUBLISHED.items():
        assert [serf(size, 0.0, part) for part in SERF_SHARES] == pytest.approx(times)
    assert [serf(1000, loss, 0.9999) for loss in (0.1, 0.3, 0.5)] == pytest.approx([2.4, 3.2, 4.4])
    assert [suspicion(3), suspicion(1000)] == pytest.approx([4.0, 12.0])


@pytest.mark.parametrize("loss", [0.0, 0.1, 0.3])
def test_a_row_spreads_faster_than_with_serf(loss: float) -> None:
    found = zip(*play("rows", {"size": 100, "loss": loss, "count": 5, "seed": 1})["times"], strict=True)
    for part, times in zip(SERF_SHARES, found, strict=True):
        assert statistics.fmean(times) <= serf(100, loss, part)


def test_a_change_that_never_arrives_fails_the_benchmark() -> None:
    with pytest.raises(AssertionError, match="a change to reach all"):
        play("rows", {"size": 2, "loss": 1.0, "count": 1, "seed": 1})


def test_the_page_has_percentiles_and_only_finite_numbers() -> None:
    assert [percentile(range(200, 0, -1), part) for part in (0.5, 0.99, 1.0)] == [100, 198, 200]
    for value in (math.inf, math.nan):
        with pytest.raises(ValueError, match="a result of"):
            finite(value, 1)


def test_a_death_is_suspected_after_one_and_a_half_periods() -> None:
    took = play("detection", {"size": 50, "loss": 0.0, "deaths": 1, "worlds": 80, "seed": 1})["took"]
    assert statistics.fmean(took) <= DETECTION


def octets(size: int, whole: bool) -> float:
    found = play("idle", {"size": size, "seconds": 30.0, "whole": whole, "seed": 1})
    return float(found["datagram_octets"] + found["stream_octets"])


def test_traffic_does_not_grow_with_the_cluster_size() -> None:
    assert octets(300, whole=False) <= 1.1 * octets(10, whole=False)
    assert octets(300, whole=True) > 2 * octets(10, whole=True), "the digests are what makes it flat"


def test_the_cost_of_a_join_per_member_does_not_grow_with_the_cluster() -> None:
    few, many = (play("joining", {"size": size, "seed": 1}) for size in (10, 300))
    for found in (few, many):
        assert found["others"] <= JOINING
    assert many["others"] <= few["others"] + 100


def test_changes_on_their_way_are_not_fetched() -> None:
    found = play("load", {"size": 60, "services": 600, "changes": 10.0, "seconds": 20.0, "seed": 1})
    assert found["stream_octets"] <= 40, "a whole state of 100 kB every 60 s would be over 3,000"
