"""Little memory: no new connections, and what those before took is given back."""

from collections.abc import Callable
from pathlib import Path

import pytest

from support import modes
from support.program import wait_until
from support.switch import Switch
from support.upgrading import install, up
from system.service.acting import Actor
from system.service.loads import roles, status

Start = Callable[..., Actor]

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)]

#: Workers whose control group is a folder of the test's, and which soon look what has been closed.
OURS = """
from appswitch.trap import memory
memory.memory.groups = lambda: [{group!r}]
memory.MANY_ENDS, memory.FIRST_SWEEP_DELAY = 100, 0.5
"""


@pytest.fixture
def switch(new_switch: Callable[..., Switch], public: Path) -> Switch:
    made = new_switch(env={"APPSWITCH_WORKERS": "1"})  # MANY counts the ends of one worker
    group = made.base / "group"
    group.mkdir()
    for name, text in (("memory.max", 100 << 20), ("memory.current", 50 << 20), ("memory.stat", "anon 0")):
        (group / name).write_text(f"{text}\n")
    place = install(public / made.base.name, "97", **{"supervisor/children/roles": OURS.format(group=str(group))})
    assert up(made, place).returncode == 0
    return made


def test_without_memory_connects_are_refused_and_one_line_says_so(switch: Switch, own_actor: Start) -> None:
    used = switch.base / "group" / "memory.current"
    server, client = own_actor("web"), own_actor()
    server("greet(listen(80), 'web')")
    assert client("hear('web', 80)") == "web"
    client("s = call('web', 80)")
    used.write_text(str(95 << 20))
    wait_until(lambda: client("outcome('web', 80)") == "ENOBUFS", lambda: "a refusal")
    for _ in range(5):
        assert client("outcome('web', 80)") == "ENOBUFS"
    assert client("s.recv(100).decode()") == "web", "what is connected goes on"
    used.write_text(str(50 << 20))
    wait_until(lambda: client("outcome('web', 80)") == "web", lambda: "connections")
    [line] = [line for line in (switch.run_dir / "switch.log").read_text().splitlines() if "memory" in line]
    assert "memory is low (5 of 100 MiB left): new connections are refused" in line


def test_a_worker_is_replaced_to_free_the_memory_of_closed_connections(switch: Switch, own_actor: Start) -> None:
    server, client, parked = own_actor("web"), own_actor(), own_actor("parked")
    parked("l = listen(80)")
    parked.begin("s, _ = l.accept()")
    server("l = listen(80, backlog=200)")
    before = roles(switch)
    client("one = call('web', 80); many = [call('web', 80) for _ in range(80)]")
    server("s, _ = take(l); others = [take(l)[0] for _ in range(80)]")
    story = client("story(one)")
    client("[s.close() for s in many]")
    server("[s.close() for s in others]")
    wait_until(lambda: roles(switch).get("worker-0", 0) not in (0, before["worker-0"]), lambda: "another worker")
    assert roles(switch) | {"worker-0": 0} == before | {"worker-0": 0}
    assert status(switch)["restarts"] == 0
    assert client("story(one)") == story
    client("s = call('parked', 80)")
    parked.end()
    assert (switch.run_dir / "switch.log").read_text().count("to release the memory of closed connections") == 1
