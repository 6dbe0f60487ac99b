"""Flags, labels and requests mean the same, and all durations are written alike."""

import json

import pytest

from appswitch.cli.commands import run
from appswitch.cli.parsing import options
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.operations import _request_like
from appswitch.features.containers.runtime.options import decide
from appswitch.model.identity import Refusal
from appswitch.model.options import run_arguments
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.virtual_ip import DEFAULT_RANGE, check_range
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import Registry
from appswitch.util.text import duration

INHERITED = {"name": "web", "balance": "hash", "weight": "7", "transport": "tcp", "egress": "deny"}
INHERITED |= {"wait-for": "db:5432", "wait-timeout": "1m30s"}
GIVEN = INHERITED | {"expose": "8080:80", "health": "tcp", "health-timeout": "10 sec", "health-failures": "4"}
NOT_INHERITED = {
    # Only the container's first program has ports and a health check.
    *("expose", "at", "open", "health", "health-interval", "health-timeout", "health-failures", "health-successes"),
    "health-cut",
    # No label sets these.
    *("hostname", "sandbox", "allow-renames", "host-port", "forward"),
    # These do not come from the exec's request.
    *("ip", "generator", "egress-proxy"),
}


def from_flags(given):
    return run_arguments.spec_of(
        options.read(run.COMMAND, [f"--{key}={value}" for key, value in given.items()])
    ).request()


def from_labels(given):
    return decide(Facts("unnamed", {f"appswitch.{key}": value for key, value in given.items()}))


def test_flags_and_labels_make_the_request_that_released_switches_read():
    expected = {"balance": "hash", "weight": "7", "transport": "tcp", "egress": "deny", "at": [], "expose": ["8080:80"]}
    expected |= {"wait_for": ["db:5432"], "wait_timeout": "90", "open": [], "link": [], "host_port": []}
    expected |= {"egress_allow": []}
    expected |= {"health": "tcp", "health_timeout": "10", "health_failures": "4"}
    request = {"name": "web", "ip": None, "hostname": None, "tags": ["a=b"], "options": expected}
    assert from_flags(GIVEN | {"tag": "a=b"}) == from_labels(GIVEN | {"tag.a": "b"}).request == request


def test_options_are_stored_without_their_defaults():
    expected = {"balance": "hash", "weight": 7, "transport": "tcp", "egress": "deny"}
    expected |= {"wait_for": [["db", 5432, ""]], "wait_timeout": 90, "expose": [["", 8080, 80]]}
    expected |= {"restart_calls": "auto"}
    assert check_request(from_flags(GIVEN)).options.message() == expected | {"health": ["tcp", 0, "", 10, 10, 4, 2]}


def request_of_exec(request):
    entry = Registry(check_range(DEFAULT_RANGE)).claim(check_request(request), uid=0, pid=1)
    return json.loads(json.dumps(_request_like(entry)))


@pytest.mark.security
@pytest.mark.parametrize("field", FIELDS, ids=lambda field: field.option)
def test_an_exec_inherits_each_option_that_is_not_exempt(field):
    labels = GIVEN | {"open": "5173", "link": "db=db.shop", "tag.a": "b", "restart-calls": "always"}
    labels |= {"egress-allow": "a.test:22,443 *.b.test", "egress-audit": "true", "egress": "gateway"}
    labels |= {"exclusive-ports": "true", "wait-in-background": "true", "direct-dns": "true", "trap-epoll": "true"}
    labels |= {"io-uring": "true", "trap-epoll": "false"} if field is ProgramSpec.io_uring else {}
    request = from_labels(labels).request
    inherited = ProgramSpec.from_request(request_of_exec(request))
    if field.option in NOT_INHERITED:
        assert not inherited.given.get(field)
    else:
        own = ProgramSpec.from_request(request)
        assert getattr(own, field.key) != field.default, "give this option a label above, or list it in NOT_INHERITED"
        mixed = ProgramSpec(own.given | {field: inherited.given.get(field)})
        assert check_request(mixed.request()) == check_request(request)


@pytest.mark.parametrize("text", ["30", "30.0", " 30S ", "30 sec", ".5m", "0.5 min", "29s 1000ms", "0d0h0m30s"])
def test_every_duration_takes_every_spelling(text):
    checked = check_request({"options": {"wait_timeout": text, "health": "tcp", "health_interval": text}}).options
    assert checked.wait_timeout == checked.health.interval == from_labels({"drain": text}).drain == 30
    assert options.Values({"--since": [text]}, []).seconds("--since", 0, 60) == 30


def test_long_units():
    assert duration.parse("2d1h", 0, 1e6) == 49 * 3600


@pytest.mark.parametrize("text", ["", "s", "-1", "nan", "1e3", "1m30", "1 2", "1.2.3s", "3w", "1s" * 5, "0", "367d"])
def test_an_invalid_duration_is_reported_as_written(text):
    with pytest.raises(Refusal, match=f"^--wait-timeout takes .*, not {text!r}$"):
        check_request(from_flags({"wait-timeout": text}))
