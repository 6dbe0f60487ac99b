"""The pure decisions about links inside a copy, debuggers' prompts, and polling."""

import math

import pytest

from appswitch.features.apps.plan import Part
from appswitch.features.apps.runner import warnings
from appswitch.features.apps.runner.polling import PortWatch
from appswitch.features.apps.runner.typed_input import debugger_prompt
from appswitch.model.routing import links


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
    assert watch.on_report(is_wanted=False) == math.inf
    assert not watch.must_poll(is_wanted=True)
    assert 10.0 < watch.on_report(is_wanted=True) < 11.0
    for now in (11.0, 12.0):
        assert watch.must_poll(is_wanted=True)
        watch.on_poll(now)
    assert not watch.must_poll(is_wanted=True)


def test_what_a_command_line_names():
    arguments = ["curl", "http://API.fix-shop.localhost:80/a", "x.localhostile", "localhost:8000"]
    assert links.links_in(arguments) == ["api.fix-shop.localhost"]
    assert [links.names_plain_localhost(arguments, port) for port in (8000, 800, 80)] == [True, False, False]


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
    assert links.resolves_links_itself(f"0-1 r-xp 0 0:0 1 {path}\n1-2 rw-p 0 0:0 0 [heap]\n") == expected


def test_a_part_of_the_kernel_generator_is_warned_of_another_link():
    fields = dict.fromkeys(Part._fields) | {"host": "front", "command": ["serve"], "options": ["--generator=kernel"]}
    own = Part(**fields | {"env": {"APPSWITCH_URL": "http://front.localhost:80"}})
    other = own._replace(env={"API": "http://back.localhost:80"})
    assert "back.localhost" in warnings.unusable_link(other)
    assert warnings.unusable_link(own) is warnings.unusable_link(other._replace(options=[])) is None
