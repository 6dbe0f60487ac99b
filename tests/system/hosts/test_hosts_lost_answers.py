"""Restarted calls on connections to another host (see tests/system/service/test_service_lost_answers.py)."""

import errno

import pytest

from appswitch.linux import features
from system.service.acting import source

pytestmark = pytest.mark.extended


def test_a_restart_gets_the_first_result(hosts, actor_on, c_program):
    here, there = hosts(2)
    env = {"LOSE_ANSWER": str(here.work / "order")}
    library = c_program("lose_answer", "-shared", "-fPIC")
    variables = {"LD_PRELOAD": str(library), features.ENVIRONMENT: features.WAIT_KILLABLE}
    here.up("--node-interface", "eth0", env=env | variables)
    there.up("--join", here.control("token").stdout.strip())
    actor_on(there, "app")("server = listen(80)")
    here.wait_service("app", 80)
    client = actor_on(here, "app", env=env)
    client(source("lost_answers"))
    for how in ("signal", "race"):
        assert client(f"twice({how!r}, 'connect', 80)") == [0, "EISCONN"]
        client("refused = socket(); refused.setblocking(False); refused.connect_ex(('127.0.0.1', 81)); events(refused)")
        assert client(f"errors_of({how!r}, refused)") == [errno.ECONNREFUSED, 0]
