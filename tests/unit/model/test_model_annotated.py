"""The compact JSON form of annotated values, in which a program's options are stored."""

import json

import pytest

from appswitch.model.options.exposure import Exposure
from appswitch.model.options.health import Check
from appswitch.model.options.publication import GatewayPort
from appswitch.trap.options import ProgramOptions, WaitFor
from appswitch.util.text.annotated import from_json


def test_options_keep_their_stored_form() -> None:
    options = ProgramOptions(
        wait_for=(WaitFor("db", 0, b"\x01\xff"),),
        expose=(Exposure("::1", 8080, 80),),
        health=Check("tcp", 80, "", 5.0, 2.0, 3, 2),
        host_port=(22,),
    )
    stored = {  # the previous release also writes some defaults
        "transport": "auto",
        "balance": "round-robin",
        "egress": "allow",
        "wait_for": [["db", 0, "01ff"]],
        "wait_timeout": 60.0,
        "expose": [["::1", 8080, 80]],
        "weight": 1,
        "health": ["tcp", 80, "", 5.0, 2.0, 3, 2],
        "publish": [],
        "at": [],
        "host_port": [22],
    }
    assert json.dumps(options.message()) == json.dumps(
        {key: stored[key] for key in ("wait_for", "expose", "health", "host_port")}
    )
    assert repr(ProgramOptions.from_message(stored)) == repr(options)


def test_missing_fields_take_their_defaults() -> None:
    assert from_json(tuple[GatewayPort, ...], [[1, 2, 6]]) == (GatewayPort(1, 2, 6, 0),)


def test_unknown_fields_are_refused() -> None:
    with pytest.raises(TypeError):
        from_json(GatewayPort, [1, 2, 6, 0, 0])
    with pytest.raises(TypeError):
        ProgramOptions.from_message({"wait_for": [], "expose": [], "unknown": 1})
