"""Listings show instances that are not up."""

from contextlib import closing

from rich.console import Console

from appswitch.cli.commands.services import COLUMNS
from appswitch.cli.output.formatting import health
from appswitch.cli.output.top_screen import TopScreen
from appswitch.model.telemetry.flow import NO_LISTENER
from support import modes
from support.program import wait_until
from support.switch import Switch
from system.flows.asking import flows, request


def test_states_are_summarized():
    assert [health(states) for states in ({}, {"up": 2}, {"up": 2, "draining": 1})] == [None, "up", "1/3 draining"]


def test_inspect_top_and_services_show_a_draining_instance(appswitch_command, program_on):
    with closing(Switch(modes.possible()[0], appswitch_command)) as switch:
        switch.up("--workers", "1")
        program_on(switch, "email")("held = listen(80)")
        switch.wait_service("email")
        switch.cli("drain", "email")
        wait_until(lambda: switch.services("email")[0]["state"] == "draining", lambda: "the drain")
        assert "draining" in switch.cli("inspect", "email")
        assert "draining" in switch.cli("top")
        assert "as 'emial' (did you mean email?)" in switch.control("drain", "emial", status=1).stderr
        client = program_on(switch, "client")
        for port in (80, 81):
            client(f"outcome_of(lambda: call({switch.services('email')[0]['vip']!r}, {port}))")
        assert flows(switch, 2, "port rule") == [
            (80, "all instances are draining"),
            (81, f"{NO_LISTENER}; it listens on 80"),
        ]
        console = Console(width=80, color_system=None)
        with console.capture() as capture:
            console.print(TopScreen("connects", 10).draw(request(switch, "traffic"), 10))
        assert any("email" in line and "draining" in line for line in capture.get().splitlines())
        email = switch.services("email")[0] | {"tags": ["team=checkout", "tier=api"]}

    rows = [
        email | {"name": "recommendation", "state": "up", "state_reason": None, "published": ["0.0.0.0:8080"]},
        email | {"state": "unhealthy", "state_reason": "GET /missing returned 404"},
    ]
    header, *lines = COLUMNS.table(rows, 80).splitlines()
    assert header.split() == ["NAME", "PORT", "PUBLISHED", "TAGS", "STATE", "REASON"]
    assert [line.split()[0] for line in lines if line[0] != " "] == ["email", "recommendation"]
    assert " ".join(line[header.index("REASON") :] for line in lines).startswith("GET /missing returned 404")
    assert max(map(len, lines)) <= 80
