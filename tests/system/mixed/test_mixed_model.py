"""The model, the drawing and the replay, without a cluster."""

import pytest

from system.mixed import changes, checks, drawing, expectations, failures, history
from system.mixed.model import SITES, Connection, Model, Probe

pytestmark = pytest.mark.same_without_core

PROGRAMS = [
    changes.Run("client", "a", "api", egress="gateway", allow_list=[SITES[0]]),
    changes.Run("near", "a", "web", health="http"),
    changes.Run("far", "b", "web"),
]
TO_WEB = Probe("client", "tcp", "web")
TO_SITE = Probe("client", "udp", SITES[0])


def model_after(*operations):
    model = Model()
    assert list(history.steps([*PROGRAMS, *operations], model)) == [*PROGRAMS, *operations]
    return model


@pytest.mark.parametrize(
    ("probe", "operations", "servers"),
    [
        (TO_WEB, [], {"near", "far"}),
        (TO_WEB, [changes.Tag("far", "group", "1")], {"near"}),
        (TO_WEB, [changes.SetHealth("near", healthy=False)], {"far"}),
        (TO_WEB, [changes.SetHealth("near", healthy=False), failures.Isolate("b")], {"near"}),
        (TO_WEB, [changes.Drain("web", on=True)], set()),
        (TO_WEB, [changes.ApplyPolicy("allow", owners={"web": ["b"]})], {"far"}),
        (TO_WEB, [changes.ApplyPolicy("deny", [{"from": {}, "to": {"host": "a"}, "action": "audit"}])], {"near"}),
        (TO_WEB, [changes.AddFault("a", "web"), failures.Upgrade("a")], set()),
        (TO_WEB, [changes.AddFault("a", "web"), failures.Down("a"), failures.Recover()], {"near", "far"}),
        (TO_SITE, [changes.DrainHost("b", on=True)], {SITES[0]}),
        (TO_SITE, [changes.DrainHost("b", on=True), failures.Down("c")], set()),
        (TO_SITE, [changes.Allow("client", SITES[0], on=False)], set()),
    ],
)
def test_who_must_answer(probe, operations, servers):
    expectation = expectations.of_probe(model_after(*operations), probe)
    assert expectation.eligible == servers
    assert bool(checks.judge("", expectation, {"error": "ETIMEDOUT"})) == bool(servers)


@pytest.mark.parametrize(
    ("cut", "right", "wrong"),
    [(True, {"error": "EOF"}, {"server": "far"}), (False, {"server": "far"}, {"error": "EOF"})],
)
def test_a_denied_connection_must_end_exactly_if_it_was_cut(cut, right, wrong):
    model = model_after()
    connection = model.connections[TO_WEB] = Connection(TO_WEB, "far", socket=0)
    changes.ApplyPolicy("deny", cut=cut).apply(model)
    assert not checks.judge_connection(model, connection, right)
    assert "hangs" in checks.judge_connection(model, connection, {"error": "ETIMEDOUT"})
    with pytest.raises(AssertionError, match="kept client -> web"):
        checks.judge_connection(model, connection, wrong)


def test_seeds_draw_every_operation_and_only_possible_ones():
    histories = list(map(drawing.draw, range(20)))
    assert {type(operation) for each in histories for operation in each} == set(history.OPERATIONS.values())
    assert [list(history.steps(each, Model())) for each in histories] == histories
    assert sum(each[0].secure for each in histories) == 10
    assert drawing.draw(0) == histories[0]


def test_the_last_printed_history_is_read_back():
    lines = map(history.line_of, [*drawing.draw(1), *drawing.draw(2)])
    assert history.parse("".join(f"12:00:00 {line}\nother output\n" for line in lines)) == drawing.draw(2)
    with pytest.raises(ValueError, match="must begin with CreateCluster"):
        history.parse('{"op": "Check"}')


def test_a_replay_skips_what_depends_on_a_deleted_line():
    shortened = [changes.Tag("far", "tier", "x"), changes.Kill("far"), failures.Recover(), PROGRAMS[0]]
    assert list(history.steps(shortened, Model())) == [PROGRAMS[0]]
