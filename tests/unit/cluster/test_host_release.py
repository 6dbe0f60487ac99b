"""Which releases may share a cluster, and which members prevent an upgrade."""

import pytest

from appswitch.model.cluster import host_release
from appswitch.util import previous_release, release

pytestmark = pytest.mark.security


@pytest.mark.parametrize(
    ("tags", "is_refused"),
    [
        ({"appswitch": "0.8.0"}, True),
        ({"appswitch": "0.8.0", "release": "ten"}, True),
        ({"appswitch": release.PREVIOUS_VERSION}, False),
        ({"appswitch": "any", "release": str(release.NUMBER + 1)}, False),
        ({"appswitch": "any", "release": str(release.NUMBER + 2)}, True),
        ({"role": "an agent of Serf"}, False),
    ],
)
def test_a_member_is_judged_by_its_number_or_else_its_version(tags, is_refused):
    assert bool(host_release.incompatible({"a": host_release.number_in(tags)})) == is_refused


def test_older_and_newer_hosts_get_different_advice():
    older, newer = host_release.refusals({"a": release.TOO_OLD, "b": release.NUMBER + 2})
    assert older.endswith("(a): upgrade them to 0.9.0 first")
    assert newer.endswith("(b): upgrade this host, one release at a time")


@pytest.mark.parametrize(
    ("changes", "prevents"),
    [
        ({}, True),
        ({"state": "suspect"}, True),
        ({"state": "failed"}, False),
        ({"state": "left"}, False),
        ({"incompatible": True}, False),  # the running switch refuses it already
        ({"version": ""}, False),  # an agent of Serf
        ({"version": release.PREVIOUS_VERSION}, False),
        ({"version": "0.10.0"}, False),
        ({"version": "0.9.0", "release": previous_release.NUMBER}, False),
    ],
)
def test_only_a_live_older_host_prevents_an_upgrade(changes, prevents):
    member = {"name": "a", "version": "0.8.0", "own": False, "state": "alive"} | changes
    assert bool(host_release.upgrade_refusal([member])) == prevents
