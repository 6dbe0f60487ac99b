"""The pure decisions about links inside a copy, debuggers' prompts, polling, dependencies and the choice of parts."""

import pytest

from appswitch.app.file.document import EXTERNAL, ONCE, RUN
from appswitch.app.options import PartOptions
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Part, select
from appswitch.app.runner import dependencies, warnings
from appswitch.app.runner.polling import PortWatch
from appswitch.app.runner.typed_input import debugger_prompt
from appswitch.app.status import InstanceStatus
from appswitch.app.store.state import RunStatus
from appswitch.cli.commands.app.stop import idle_message
from appswitch.control.errors import SwitchError
from appswitch.model.apps.url_names import url_hosts_in
from appswitch.model.routing import localhost_urls


@pytest.mark.parametrize(
    "prompt",
    ["(Pdb) ", "((Pdb)) ", "(Pdb++) ", "ipdb> ", "(rdbg) ", "irb(main):001> ", "[2] pry(#<Shop>)> ", "debug> "],
)
def test_a_debuggers_prompt_is_found_after_other_output(prompt):
    assert debugger_prompt(f"... \x1b[1m{prompt}\x1b[0m".encode()) == prompt


@pytest.mark.parametrize("text", [b"", b"Loading: ", b"> ", b"(Pdb) continue", b"(50%) "])
def test_other_text_is_no_debuggers_prompt(text):
    assert debugger_prompt(text) == ""


def test_a_switch_is_polled_until_it_has_reported_a_listener():
    watch = PortWatch()
    watch.on_poll(10.0)
    assert (watch.must_poll(is_wanted=True), watch.must_poll(is_wanted=False)) == (True, False)
    assert 10.0 < watch.on_report() < 11.0
    for now in (11.0, 12.0):
        assert watch.must_poll(is_wanted=True)
        watch.on_poll(now)
    assert not watch.must_poll(is_wanted=True)


def test_what_a_command_line_names():
    arguments = ["curl", "http://API.fix-shop.localhost:80/a", "x.localhostile", "localhost:8000"]
    assert url_hosts_in(arguments) == ["api.fix-shop.localhost"]
    assert [localhost_urls.names_plain_localhost(arguments, port) for port in (8000, 800, 80)] == [True, False, False]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/usr/lib/libcurl-gnutls.so.4", True),
        ("/usr/lib/chromium/chromium", True),
        ("/cache/chrome-linux/chrome-headless-shell", True),
        ("/usr/lib/libnss_myhostname.so.2", True),
        ("/venv/pycares/_cares.abi3.so", True),
        ("/home/curl/bin/node", False),
    ],
)
def test_which_processes_resolve_links_themselves(path, expected):
    assert localhost_urls.resolves_localhost_itself(f"0-1 r-xp 0 0:0 1 {path}\n1-2 rw-p 0 0:0 0 [heap]\n") == expected


def test_a_part_of_the_kernel_generator_is_warned_of_another_link():
    options = PartOptions.of_table({"generator": ["kernel"]})
    fields = dict.fromkeys(Part._fields) | {"host": "front", "command": ["serve"], "options": options}
    own = Part(**fields | {"env": {"APPSWITCH_URL": "http://front.localhost:80"}})
    other = own._replace(env={"API": "http://back.localhost:80"})
    assert "back.localhost" in warnings.unusable_url(other)
    assert warnings.unusable_url(own) is warnings.unusable_url(other._replace(options=PartOptions())) is None


def make_part(key, kind, *needs):
    fields = {"key": key, "kind": kind, "host": "shop", "needs": needs, "is_needed": True}
    return Part(**dict.fromkeys(Part._fields) | fields)


def make_row(key, state, pid=None):
    return InstanceStatus(key, key, f"shop/{key}", (), state, "", pid)


@pytest.mark.parametrize(
    ("kind", "state_here", "expected"),
    [
        (ONCE, None, None),
        (ONCE, "stopped", None),
        (ONCE, "starting", "waiting"),
        (ONCE, "failed", "blocked"),
        (RUN, None, "waiting"),
    ],
)
def test_an_earlier_finish_counts_only_for_a_step_that_does_not_run_again_here(kind, state_here, expected):
    api, parts = make_part("api", RUN, "migrate"), {"migrate": make_part("migrate", kind)}
    local = {"migrate": [make_row("migrate", state_here)]} if state_here else {}
    wait = dependencies.wait_for_needs(api, parts, local, Observation(), {"migrate"})
    assert (wait and wait.state) == expected


def test_the_advice_for_an_absent_dependency_fits_its_kind():
    absent = [make_part("pay", EXTERNAL)._replace(host="payments"), make_part("db", RUN)]
    expected = "to end the wait, start the application payments, and run `appswitch app up -d db`"
    assert dependencies.advice(absent, distributed=False) == expected
    assert dependencies.advice([], distributed=True) == ""


def test_commas_separate_the_names_of_parts():
    labels = {key: f"shop/{key}" for key in ("db", "migrate", "api", "web")}
    assert select(labels, ["api,migrate,", "web"]) == ["migrate", "api", "web"]
    with pytest.raises(SwitchError, match=r"no part 'apo': did you mean api\?"):
        select(labels, ["db,apo"])
    with pytest.raises(SwitchError, match="no part ''"):
        select(labels, [","])


def test_down_says_what_it_did_to_parts_without_a_process():
    rows = [make_row("db", "ready", pid=7), make_row("api", "waiting"), make_row("web", "stopped")]
    record = RunStatus("shop", "/shop/app.toml", parts=rows)
    assert idle_message(record, None) is None
    assert idle_message(record, ["api"]) == "stopped api, which had no running process (api: waiting)"
    assert idle_message(record, ["web"]) == "nothing to stop: `app up` does not run web on this host"
