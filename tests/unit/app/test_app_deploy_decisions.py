"""The order of a deploy, its timeouts, which instances are drained, and the key `stop-timeout`."""

import json
import random
from types import SimpleNamespace

import pytest

from appswitch.app import plan, status, systemd
from appswitch.app.copy import deploy
from appswitch.app.file import loader
from appswitch.app.parts import drains, readiness
from appswitch.app.parts.readiness import Observation, ObservedListener, ObservedProgram
from appswitch.app.runner.deploy_order import InstanceFacts, PartFacts, Replacement, due
from appswitch.app.runner.instance import PartInstance
from appswitch.app.runner.updates import DeployRequest, update_for
from appswitch.app.status import DeployStatus, InstanceStatus
from appswitch.control.errors import SwitchError


def part(key, *serving, **facts):
    return PartFacts(key, [InstanceFacts(n, each, is_queued=True) for n, each in enumerate(serving, 1)], **facts)


@pytest.mark.parametrize(
    ("api", "numbers", "is_rolling"),
    [
        (part("api", True, True), [1], True),
        (part("api", True, False), [2], True),
        (part("api", False, False), [1, 2], False),
        (part("api", True, True, all_at_once=True), [1, 2], False),
        (part("api", True), [1], False),
        (part("api", True, runs_elsewhere=True), [1], True),
    ],
)
def test_which_instances_go_first(api, numbers, is_rolling):
    assert due([api]) == [Replacement("api", numbers, is_rolling)]


def test_workers_stop_with_their_queue_but_servers_roll_after_it():
    workers = part("worker", True, True, needs={"db"}, listens=False)
    parts = [part("db", True), workers, part("api", True, True, needs={"db"})]
    assert due(parts) == [Replacement("db", [1]), Replacement("worker", [1, 2])]


def test_random_deploys_finish_and_run_their_steps_first():
    for seed in range(300):
        choose = random.Random(seed)
        parts = {}
        for key in "abcdef":
            needs = {each for other in parts.values() if choose.random() < 0.3 for each in (other.key, *other.needs)}
            is_step = choose.random() < 0.3
            serving = [False] if is_step else [True] * choose.randint(1, 3)
            parts[key] = part(key, *serving, needs=needs, is_step=is_step)
        while unfinished := {key for key, each in parts.items() if each.queued or each.is_awaited}:
            for key, numbers, _ in due(list(parts.values())):
                old = parts[key]
                assert (len(numbers), old.is_awaited) == (1, False), seed
                assert not any(parts[need].is_step for need in old.needs & unfinished), seed
                instances = [one._replace(is_queued=False) if one.number in numbers else one for one in old.instances]
                parts[key] = old._replace(instances=instances, is_awaited=True)
            awaited = [each for each in parts.values() if each.is_awaited]
            assert awaited, seed
            ready = choose.choice(awaited)
            parts[ready.key] = ready._replace(is_awaited=False)


class ScriptedSession:
    """Plays a deploy of three instances. Each takes 100 s to stop, and 4 s to start."""

    is_closed = is_removing = is_halted = False

    def __init__(self):
        self.now = 0
        self._phases = [(number, state) for number in (1, 2, 3) for state in (status.WAITING, status.STARTING)]
        self._next_phase()

    def _next_phase(self):
        number, state = self._phases.pop(0) if self._phases else (3, status.READY)
        self.rows = [InstanceStatus("api", f"api.{number}", "shop/api", (), state, "", 1)]
        keys = [] if state == status.READY else ["api"]
        self.deploy = DeployStatus(keys, stopping=keys if state == status.WAITING else [], replaced=number)

    def wait_for_status(self, timeout):
        seconds = 100 if self.deploy.stopping else 4
        if timeout is not None and timeout < seconds:
            return False
        self.now += seconds
        self._next_phase()
        return True

    def send(self, op, **_):
        self.is_halted = op == "halt"

    def wait(self, _):
        return True


@pytest.mark.parametrize(
    ("timeout", "is_total", "halts"), [(13, True, False), (11, True, True), (5, False, False), (3, False, True)]
)
def test_a_given_timeout_is_a_total_and_the_default_is_for_each_instance(monkeypatch, timeout, is_total, halts):
    session = ScriptedSession()
    monkeypatch.setattr(deploy, "time", SimpleNamespace(monotonic=lambda: session.now))
    deploy.wait(session, ["api"], deploy.DeployOptions(timeout, is_total), lambda: False)
    assert session.is_halted == halts


@pytest.mark.parametrize(
    ("other", "is_drained"),
    [
        ({"program": 2}, True),
        ({"host": "b"}, True),
        ({"host": "b", "protocol": "udp"}, True),
        ({"host": "b", "protocol": "udp", "port": 50000}, False),
        ({"host": "b", "state": "stopping"}, False),
        ({"host": "b", "label": "shop/web"}, False),
        ({"port": 81}, False),
    ],
)
def test_an_instance_is_drained_if_another_remains(other, is_drained):
    program = ObservedProgram(1, 100, 0, 0, "shop", "shop/api", "digest", True, None, None)
    own = ObservedListener("shop", "shop/api", "", 1, 80, "tcp", "up", False)
    observation = Observation(True, (program,), (own, own._replace(**other)))
    assert drains.programs_to_drain(observation, [100]) == ({100: 1} if is_drained else {})


def test_instances_are_selected_by_number():
    parts = {"api": "shop/api", "pay/db": "pay.shop/db"}, {"api": 2, "pay/db": 1}
    assert plan.select_instances(*parts, ["shop/api.2,pay"]) == (["api", "pay/db"], {"api": [2]})
    assert plan.select_instances(*parts, ["api.2", "api"]) == (["api"], {})
    for name in ("api.0", "api.3", "apo.1", "api.", ".1"):
        with pytest.raises(SwitchError, match="has no"):
            plan.select_instances(*parts, [name])


def load(folder, value):
    (folder / "app.toml").write_text(f'[job]\nrun = "work"\nstop-timeout = {value}')
    return loader.load(folder / "app.toml", "shop", {})


@pytest.mark.parametrize(
    ("own", "others", "age", "waits"),
    [
        ([], [], 0, False),
        ([], [80], 100, True),
        ([81], [80], 0, False),
        ([9000], [80, 9000], 1, True),
        ([9000], [80, 9000], 100, False),
    ],
)
def test_a_new_instance_must_listen_like_the_others(tmp_path, own, others, age, waits):
    job = load(tmp_path, 1).parts["job"]
    program = ObservedProgram(1, 100, 0, 0, "shop", job.label, "digest", True, None, None)
    listeners = tuple(
        ObservedListener("shop", job.label, host, 1, port, "tcp", "up", False)
        for host, ports in (("", own), ("b", others))
        for port in ports
    )
    observation = Observation(True, (program,), listeners)
    assert bool(readiness.unmet_by_comparison(job, program, observation, age)) == waits
    assert readiness.unmet_by_comparison(job._replace(ready="start"), program, observation, age) is None


def test_stop_timeout_reaches_the_runner_and_the_units(tmp_path):
    loaded = load(tmp_path, '"2m"')
    fields, named = json.loads(json.dumps([loaded.to_json(), loaded.named_fields()]))
    assert len(fields[2]["job"]) == 18  # as released runners expect
    assert plan.Plan.from_json(fields, named).parts["job"].stop_timeout == 120
    assert plan.Plan.from_json(fields).parts["job"].stop_timeout is None
    settings = systemd.UnitSettings(["appswitch"], [], "/bin", is_system=True, wants_switch=False)
    unit = systemd.units(loaded, ["job"], settings)["shop-job.service"]
    assert " stop --timeout=240\n" in unit
    assert "\nTimeoutStopSec=130\n" in unit


def test_systemd_ends_nothing_that_the_runner_would_keep(tmp_path, pytestconfig):
    settings = systemd.UnitSettings(["appswitch"], [], "/bin", is_system=True, wants_switch=False)
    assert "\nOOMPolicy=continue\n" in systemd.units(load(tmp_path, '"2m"'), ["job"], settings)["shop-job.service"]
    example = (pytestconfig.rootpath / "examples/shop/shop.service").read_text()
    assert {"OOMPolicy=continue", "TimeoutStopSec=infinity"} <= set(example.splitlines())


@pytest.mark.parametrize("value", ["0", "-1", "true", '"soon"', '"2d"', "nan", "[1]"])
def test_a_wrong_stop_timeout_is_refused(tmp_path, value):
    with pytest.raises(SwitchError, match="stop-timeout takes"):
        load(tmp_path, value)


@pytest.mark.parametrize("is_edited", [True, False])
def test_up_continues_a_halted_restart_unless_its_edit_was_undone(tmp_path, is_edited):
    old = load(tmp_path, 1)
    new = old._replace(parts={"job": old.parts["job"]._replace(folder="/next")}) if is_edited else old
    instance = PartInstance(old.parts["job"], 1, {}, None, status.READY)
    instance.update = update_for(instance, DeployRequest(new, ["job"], ["job"], {}))
    assert update_for(instance, DeployRequest(new, ["job"], [], {})) is not None
    assert (update_for(instance, DeployRequest(old, ["job"], [], {})) is None) == is_edited
