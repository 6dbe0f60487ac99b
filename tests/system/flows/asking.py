"""Requests to a switch without a process for each, and commands that go on."""

import os

from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import ControlRequest
from support.program import wait_until


def request(switch, op, **arguments):
    with client.connect(RunDir(str(switch.run_dir)), uid=os.geteuid()) as connection:
        return connection.request(ControlRequest(op=op, **arguments))["result"]


def flows(switch, count, keys, **arguments):
    """These values of each flow, once there are so many."""

    def look():
        return request(switch, "flows", **arguments)["flows"]

    wait_until(lambda: len(look()) >= count, lambda: f"{count} flows: {look()}")
    return [tuple(row[key] for key in keys.split()) for row in look()]


def start(switch, words):
    owner = switch.mode.switch_owner
    program = switch.start([str(switch._command(owner)), *words.split()], "following", owner)
    switch.programs.append(program)
    return program
