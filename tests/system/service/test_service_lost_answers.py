"""A call whose answer is lost after the worker has acted: its restart gets the first result, and nothing leaks.

A signal loses answers where the filter lacks WAIT_KILLABLE_RECV, as in programs of the previous release. With that
flag, it does so only before Linux 6.18, and in a race that a test cannot provoke.
"""

import os
from contextlib import closing

import pytest

from appswitch.linux import features
from support.switch import Switch
from system.service.acting import source, start_actor

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def disturbed(shared_mode, appswitch_command, c_program, public, request):
    """A switch whose workers lose answers on request, and the variable that names the file for those requests."""
    folder = public / f"lost-answers-{shared_mode}"
    folder.mkdir(exist_ok=True)
    folder.chmod(0o777)
    env = {"LOSE_ANSWER": os.fspath(folder / "order")}
    library = c_program("lose_answer", "-shared", "-fPIC")
    variables = {"LD_PRELOAD": str(library), features.ENVIRONMENT: getattr(request, "param", features.WAIT_KILLABLE)}
    with closing(Switch(shared_mode, appswitch_command, env | variables)) as switch:
        switch.up()
        yield switch, env


@pytest.fixture(params=["tcp", "unix"])
def program(request, disturbed, actor_file, python):
    switch, env = disturbed
    options = "--transport", request.param
    with closing(start_actor(switch, actor_file.parent, python, options=options, env=env)) as actor:
        actor(source("lost_answers"))
        actor("server = listen(80)")
        yield actor


@pytest.mark.parametrize("how", ["signal", "race"])
def test_a_restart_gets_the_first_result_and_a_second_call_its_own(program, how):
    assert program(f"twice({how!r}, 'connect', 80)") == [0, "EISCONN"]
    assert program("take(server)[0].close() or select.select([server], [], [], 0)[0]") == [], "it has connected once"
    assert program(f"twice({how!r}, 'bind', 0)") == [0, "EINVAL"]
    assert program(f"twice({how!r}, 'bind', 81)") == [0, "EINVAL"]
    assert program(f"twice({how!r}, 'bind', 81, SOCK_DGRAM)") == [0, "EINVAL"]
    program("other = socket(); other.bind(('', 82))")
    assert program(f"lose({how!r}, 'listen', other.fileno(), 5)") == 0
    program("client = call('127.0.0.1', 82); take(other)")


def test_a_restarted_connect_is_still_in_progress(program):
    assert program("twice('signal', 'connect', 80, SOCK_STREAM | SOCK_NONBLOCK)") == ["EINPROGRESS", 0]
    assert program("twice('signal', 'connect', 81, SOCK_STREAM | SOCK_NONBLOCK)") == ["EINPROGRESS", "ECONNREFUSED"]


@pytest.mark.parametrize("how", ["signal", "crash"])
def test_accept_keeps_its_connection_and_leaks_no_descriptor(program, how):
    program("client = call('127.0.0.1', 80); before = descriptors(); server.setblocking(False)")
    accepted = program(f"lose({how!r}, 'accept', server.fileno(), None, None)")
    assert isinstance(accepted, int)
    program(f"os.write({accepted}, b'hello'); os.close({accepted})")
    assert program("descriptors() - before") == 0
    assert program("read_all(client)") == "hello"


def test_after_eintr_the_listener_reports_the_connection_again(program):
    program("client = call('127.0.0.1', 80); before = descriptors(); signal.siginterrupt(signal.SIGUSR1, True)")
    assert program("lose('signal', 'accept', server.fileno(), None, None)") == "EINTR"
    assert program("bool(select.select([server], [], [], TIMEOUT)[0])")
    program("take(server)[0].close()")
    assert program("descriptors() - before") == 0
    assert program("read_all(client)") == ""


with_flag = pytest.mark.parametrize("disturbed", [""], ids=["killable"], indirect=True)


@with_flag
def test_a_signal_fails_no_call_that_the_worker_has_received(program):
    """This is the situation of the test above, with the default filter."""
    program("client = call('127.0.0.1', 80); signal.siginterrupt(signal.SIGUSR1, True); server.setblocking(False)")
    assert isinstance(program("lose('signal', 'accept', server.fileno(), None, None)"), int)
    assert program("twice('signal', 'connect', 80)") == [0, "EISCONN"]
    assert program("twice('signal', 'bind', 81)") == [0, "EINVAL"]


@with_flag
def test_the_next_worker_answers_a_call_whose_worker_has_died(program):
    test_accept_keeps_its_connection_and_leaks_no_descriptor(program, "crash")
