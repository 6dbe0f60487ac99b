"""The keys with which an application spans hosts: `hostname` with variables, `calls` and `per-host`."""

import pytest

from appswitch.app import hostnames
from appswitch.app.file import loader
from appswitch.app.file.document import FileError
from appswitch.app.parts import readiness
from appswitch.app.parts.readiness import Observation
from appswitch.app.runner import dependencies, warnings
from appswitch.model.apps import app_tags
from appswitch.model.identity import check_name

BOTH = "w-${APPSWITCH_HOST}-${APPSWITCH_INSTANCE}"
STEPS = """
db = { run = "x" }
migrate = { once = "x", needs = ["db"] }
fetch = { once = "x", per-host = true }
build = { once = "x", per-host = true, needs = ["fetch", "migrate"] }
api = { run = "x", needs = ["build", "migrate"] }
web = { run = "x", needs = ["api"] }
"""


@pytest.fixture
def load(tmp_path):
    def load(text, name="shop"):
        (tmp_path / "app.toml").write_text(f'name = "shop"\n{text}')
        (tmp_path / "pay.toml").write_text('[api]\nrun = "x"')
        return loader.load(loader.find_file(tmp_path), name, {}, loader.LoadOptions())

    return load


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('a = { run = "x", hostname = "w-$APPSWITCH_INSTANCE" }', "only the variables .* written with braces"),
        ('a = { run = "x", hostname = "w-${HOME}" }', "only the variables"),
        ('a = { run = "x", hostname = "${APPSWITCH_INSTANCE}" }', "reads as an address"),
        (f'a = {{ run = "x", hostname = "{"w" * 60}${{APPSWITCH_HOST}}" }}', "64 characters at most"),
        ('a = { run = "x", calls = ["dv"] }\ndb = { run = "x" }', "calls: this file has no part 'dv'"),
        ('a = { run = "x", calls = ["b"] }\nb = { once = "x" }', "b is a step"),
        ('a = { run = "x", needs = ["b"] }\nb = { run = "x", needs = ["a"] }', "cycle .* move it to calls"),
        ('a = { run = "x", per-host = true }', "per-host applies only to a step"),
        ('a = { once = "x", per-host = "yes" }', "per-host takes true or false"),
    ],
)
def test_a_mistake_is_reported_with_its_line(load, text, reason):
    with pytest.raises(FileError, match=f":2: .*{reason}"):
        load(text)


def test_instances_get_valid_and_distinct_hostnames():
    hosts = ["a", "a.Example.com", "a.example.org", "x" * 100 + "1", "x" * 100 + "2", "東", "西"]
    names = {check_name(hostnames.expand(BOTH, number, host)) for host in hosts for number in (1, 100)}
    assert len(names) == 2 * len(hosts)
    assert {"w-a-1", "w-a-example-com-100"} < names


def test_each_copy_has_its_own_numbered_hostnames(load):
    part = load('w = { run = "x", instances = 2, hostname = "w-${APPSWITCH_INSTANCE}" }', "fix.shop").parts["w"]
    assert "--hostname=w-2.fix.shop" in part.instance_options(2, "a").arguments()
    assert part.links["w-1"] == part.links["w-2"] == "fix.shop"


@pytest.mark.parametrize(
    ("hostname", "elsewhere", "advice"),
    [
        ("w", [], [hostnames.INSTANCE]),
        ("w", ["b"], [hostnames.INSTANCE, hostnames.HOST]),
        ("w-${APPSWITCH_INSTANCE}", [], []),
        ("w-${APPSWITCH_INSTANCE}", ["b"], [hostnames.HOST]),
        (BOTH, ["b"], []),
    ],
)
def test_a_shared_hostname_gets_a_warning(load, hostname, elsewhere, advice):
    plan = load(f'w = {{ run = "x", instances = 2, hostname = "{hostname}" }}')
    found = warnings.shared_hostnames(plan.parts.values(), {"w": elsewhere})
    assert [text.split()[-3] for text in found] == advice


@pytest.mark.security
def test_calls_allows_only_the_named_parts_and_orders_nothing(load):
    plan = load("""strict = true
        api = { run = "x", calls = ["worker"] }
        worker = { run = "x", needs = ["api"] }
        db = { run = "x" }
        pay = { app = "pay.toml", calls = ["db"] }""")

    def identity(key):
        return plan.parts[key].host, plan.parts[key].options.tags

    pairs = [(client, server) for client in plan.parts for server in plan.parts if client != server]
    allowed = {pair for pair in pairs if app_tags.strict_denial(*identity(pair[0]), *identity(pair[1])) is None}
    assert allowed == {("api", "worker"), ("worker", "api"), ("pay/api", "db")}
    assert plan.graph == {"api": [], "worker": ["api"], "db": [], "pay/api": []}


def test_a_host_runs_the_steps_of_its_own_parts(load):
    plan = load(STEPS)
    assert plan.with_host_steps(["api"]) == ["fetch", "build", "api"]
    assert plan.with_host_steps(["web"]) == ["web"]
    assert load(STEPS + 'tune = { once = "x", per-host = true }').host_steps(["web"]) == {"tune"}


def test_another_hosts_run_counts_only_for_an_ordinary_step(load):
    parts = load(STEPS).parts
    elsewhere = Observation(hosts={parts[key].marker: ["b"] for key in ("build", "migrate")})
    assert dependencies.steps_finished_elsewhere(parts["api"], parts, elsewhere) == {"migrate"}
    assert not readiness.is_ready_anywhere(parts["build"], elsewhere)
    assert readiness.is_ready_anywhere(parts["build"], Observation(hosts={parts["build"].marker: ["", "b"]}))
