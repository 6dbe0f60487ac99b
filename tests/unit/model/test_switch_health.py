"""The health model: which facts are problems, and what they mean for liveness and readiness."""

import pytest

from appswitch.model import switch_health
from appswitch.model.switch_health import RUN_DISK, STATE_DISK, DiskFacts, HealthProblem, ProcessFacts, assess

ROUTER = ProcessFacts("router", 7, age=100)
SILENT = ROUTER._replace(has_answered=False)
NEW = SILENT._replace(age=1, has_started=False)


def verdict(health):
    document = health.document()
    return [problem["kind"] for problem in document["problems"]], document["live"], document["ready"]


def member(state, *, admin=False, own=False):
    return {"state": state, "own": own, "tunnel": {"state": "up", "fault": "mtu", "admin": admin}}


@pytest.mark.parametrize(
    ("facts", "state", "expected"),
    [
        (ROUTER, "serving", ([], True, True)),
        (NEW, "starting", ([], True, True)),
        (ROUTER._replace(exits=[2, 1]), "serving", ([], True, True)),
        (ROUTER._replace(exits=[40, 2, 1]), "serving", ([], True, True)),
        (ROUTER._replace(exits=[13, 12, 11]), "serving", ([], True, True)),
        (ROUTER._replace(exits=[3, 2, 1]), "failing", (["crashing"], True, False)),
        (NEW._replace(age=12), "failing", (["not-started"], True, False)),
        (NEW._replace(start_error="no keys"), "failing", (["not-started"], True, False)),
        (SILENT._replace(silent_for=3), "failing", (["hung"], False, False)),
        (SILENT._replace(is_stopped=True), "failing", (["hung"], False, False)),
        (ROUTER._replace(lacks_descriptors=True), "failing", (["descriptors"], False, False)),
    ],
)
def test_a_process(facts, state, expected):
    health = assess([facts], [])
    assert (health.processes[0].state, verdict(health)) == (state, expected)


@pytest.mark.parametrize("fault", [{"free_bytes": 4096}, {"free_inodes": 0}, {"is_read_only": True}])
def test_only_the_run_directory_affects_readiness(fault):
    assert verdict(assess([], [DiskFacts(STATE_DISK, "/s", **fault)])) == ([STATE_DISK], True, True)
    assert verdict(assess([], [DiskFacts(RUN_DISK, "/r", **fault)])) == ([RUN_DISK], True, False)
    assert not assess([], [DiskFacts(RUN_DISK, "/r"), DiskFacts(STATE_DISK, "/s", 1 << 20, 9)]).problems


def test_other_hosts_and_programs_fail_no_probe():
    kinds = [switch_health.CLUSTER, switch_health.PROGRAMS, switch_health.TRUST, switch_health.POLICY]
    assert verdict(assess([ROUTER], []).with_problems(HealthProblem(kind, "") for kind in kinds)) == (kinds, True, True)


def test_the_last_state_of_a_failed_router_is_not_shown():
    members = {"a": member("alive", own=True), "b": member("alive"), "c": member("left")}
    current = switch_health.current_members(members, assess([SILENT._replace(silent_for=5)], []))
    assert [row["state"] for row in current.values()] == ["failed", "unknown", "left"]
    assert current["b"]["tunnel"] == {"state": "unknown", "fault": None, "admin": False}
    for working in (ROUTER, NEW, ROUTER._replace(exits=[3, 2, 1])):
        assert switch_health.current_members(members, assess([working], [])) == members


def test_a_secure_cluster_without_a_live_admin_gets_a_warning():
    own = {"a": member("alive", own=True)}
    assert "has no admin" in switch_health.warnings(own)[0]
    assert "no admin of the cluster is up (b)" in switch_health.warnings(own | {"b": member("failed", admin=True)})[0]
    assert switch_health.warnings(own | {"b": member("alive", admin=True)}) == []
    assert switch_health.warnings({"a": {"state": "alive", "own": True, "tunnel": None}}) == []
