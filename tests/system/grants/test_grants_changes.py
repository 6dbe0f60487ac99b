"""`appswitch allow` and `run --egress-report`."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from appswitch.control import wire
from appswitch.control.requests import ChangeAllowLists, GetAllowLists
from appswitch.launch.denial_reporter import MAX_REPORTS
from support.program import DEADLINE, wait_until
from system.grants.world import DENIED, EVIL, GIT4, GIT6, LISTED, OPEN, UNKNOWN

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]


def test_a_change_is_enforced_at_once_and_outlives_restarts(internet, client_on):
    host = internet[0]
    client = client_on(host, "*.site.test", name="build")
    client(f"early = connected({LISTED!r}, 7, socket.SOCK_DGRAM)")
    probe = f"[reach('git.test'), reach({LISTED!r}), echoes(early)]"
    assert client(probe) == [UNKNOWN, DENIED, "denied"]
    assert "run: appswitch allow build git.test\n" in host.control("denials").stderr

    (host.work / "more.txt").write_bytes(f"\ufeff# more\r\n{LISTED}:7,8\r\n".encode())
    assert host.cli("allow", "Build", "GIT.test", "@more.txt").startswith("Added git.test")
    assert client(probe) == [OPEN, OPEN, "ok"]
    assert [row["advice"] for row in host.ask("denials") if row["client"] == "build"] == [None, None]
    entries = ["*.site.test", "git.test", f"{LISTED}:7,8"]
    assert host.cli("allow", "build").splitlines()[1:] == entries
    assert "*.site.test git.test +1" in host.cli("ps")
    assert " ".join(entries) in host.cli("inspect", "build")

    client(f"held = [connected({LISTED!r}, 7), early, connected({GIT4!r}, 7, socket.SOCK_DGRAM)]")
    assert client("[echoes(each) for each in held]") == ["ok"] * 3
    flows = host.counters()["egress"]
    host.cli("allow", "build", "--remove", f"{LISTED}:7")
    assert client("[echoes(each) for each in held]") == ["ok", "denied", "ok"]
    assert host.counters()["egress"] == flows  # the allowed conversation was not begun again
    assert "still allows www.site.test" in host.control("allow", "build", "--remove", "www.site.test", status=1).stderr

    probe = f"[reach('git.test'), reach({LISTED!r}), reach({LISTED!r}, 8)]"
    assert client(probe) == [OPEN, DENIED, OPEN]
    os.kill(old := host.role("supervisor"), signal.SIGKILL)
    wait_until(lambda: host.role("supervisor") != old, host.describe)
    host.cli("up", "--upgrade")
    host.cli("allow", "build", "none")  # it returns when the new relay has the program
    assert client(probe) == [OPEN, DENIED, OPEN]


@pytest.mark.parametrize(("role", "wake"), [("relay", signal.SIGKILL), ("worker-0", signal.SIGCONT)])
def test_the_command_waits_for_each_process_that_enforces_the_list(internet, client_on, role, wake):
    host = internet[0]
    client = client_on(host, "none", name=role)
    assert client(f"reach({LISTED!r})") == DENIED
    os.kill(pid := host.role(role), signal.SIGSTOP)
    try:
        command = host.start([host.command_line([])[0], "allow", role, LISTED], "allow", host.mode.program_owner)
        wait_until(lambda: [LISTED] in (row["entries"] for row in host.request(GetAllowLists())), host.describe)
        with pytest.raises(subprocess.TimeoutExpired):
            command.process.wait(0.3)
    finally:
        os.kill(pid, wake)
    assert command.wait() == 0
    assert client(f"reach({LISTED!r})") == OPEN


def test_only_an_unconfined_user_changes_a_list(internet, client_on):
    host = internet[0]
    client = client_on(host, "none", name="listed")
    client_on(host, name="free")
    assert "may only read" in client(f"subprocess.getoutput('{host.command_line([])[0]} allow listed evil.test')")
    assert client("reach('evil.test')") == UNKNOWN
    for words, error in (
        (("free", "git.test"), "free has no allow list"),
        (("nobody", "git.test"), "no program 'nobody'"),
        (("listed", "https://git.test/x"), "write git.test:443"),
    ):
        assert error in host.control("allow", *words, status=1).stderr


def test_each_denied_destination_is_reported_once(internet, client_on):
    host = internet[0]
    client = client_on(host, "six.test:8", name="reported", options=["--egress-report"])
    probe = f"[reach('evil.test'), reach({EVIL!r}), reach({GIT6!r}), reach('six.test')]"
    client(probe)
    os.kill(old := host.role("worker-0"), signal.SIGKILL)
    wait_until(lambda: host.role("worker-0") not in (0, old), host.describe)
    client(f"[reach({EVIL!r}), reach('evil.test'), rcode(['--remove']), rcode(['\\x1b[2J'])]")
    client.program.wait_output(r"2j: not in the allow list\n")
    *lines, last = client.program.errors().splitlines()
    assert [line.partition("run `appswitch allow ")[2] for line in lines] == [
        "reported evil.test`",
        f"reported {EVIL}:7`",
        f"reported '[{GIT6}]:7'`",
        "reported six.test:7`",
        "-- reported --remove`",
    ]
    assert last.isprintable()

    client(f"[socket.socket().connect_ex(({EVIL!r}, 1000 + n)) for n in range({MAX_REPORTS + 20})]")
    client.program.wait_output("lists the others\n")
    assert len(client.program.errors().splitlines()) == MAX_REPORTS + 1


def test_the_report_is_complete_and_ends_with_the_first_process(internet):
    host = internet[0]
    script = f"sleep 600 >/dev/null 2>&1 & exec 2>/dev/null; : >/dev/tcp/{EVIL}/7"
    options = ["--egress-allow=none", "--egress-report"]
    program = host.run(["bash", "-c", script], options=options, stderr=subprocess.PIPE)
    errors = program.process.communicate(timeout=DEADLINE)[1].decode()
    [number] = [row["id"] for row in host.ask("ps") if script in row["command"]]  # its child still runs
    assert errors == f"appswitch: denied {EVIL}:7: to allow it, run `appswitch allow {number} {EVIL}:7`\n"


def test_a_request_that_outlasts_its_confined_program_is_refused(internet, client_on, python):
    host = internet[0]
    client_on(host, "git.test", name="target")
    request = wire.encode(ChangeAllowLists(target="target", entries=["evil.test"]).message())
    script = shutil.copy(Path(__file__).with_name("leave_request.py"), host.work)
    argv = [python, script, host.run_dir / "control.sock", request.hex()]
    sender = host.run(argv, name="sender", options=["--egress-allow", "none"], stdin=subprocess.PIPE)
    sender.wait_output("ready")
    supervisor = host.role("supervisor")
    os.kill(supervisor, signal.SIGSTOP)
    try:
        sender.stdin.write(b"\n")
        sender.stdin.flush()
        assert sender.wait() == 0
    finally:
        os.kill(supervisor, signal.SIGCONT)
    assert "evil.test" not in host.cli("allow", "target")
