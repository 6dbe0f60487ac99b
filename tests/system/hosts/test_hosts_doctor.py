"""`appswitch doctor` finds nothing on a sound host, and each fault that is made there."""

import json
import socket
from collections.abc import Callable

import pytest

from support.command import installed_command
from support.hosts import Host, Hosts
from support.launcher import with_compiled_parts
from support.modes import MYSELF

pytestmark = pytest.mark.extended


def doctor(host: Host, before: str = ":", **env: str) -> dict[str, str]:
    """Check → its problems with their mends. `before` runs in a mount namespace of the doctor's own."""
    command = ["unshare", "-m", "sh", "-ec", f'{before}; exec "$0" doctor -o json', str(installed_command())]
    program = host.start(command, "doctor", MYSELF, {"APPSWITCH_RESOLVER": "127.0.0.1"} | env)
    code, rows = program.wait(), json.loads(program.output())
    assert all(row["mend"] for row in rows if row["state"] != "ok"), rows
    problems = {row["check"]: f"{row['text']}: {row['mend']}" for row in rows if row["state"] == "problem"}
    assert code == bool(problems)
    return problems


@with_compiled_parts
def test_faults_of_a_host(hosts: Callable[..., Hosts]) -> None:
    [host] = hosts(1)
    assert doctor(host) == {}
    assert "APPSWITCH_WORKERS" in doctor(host, APPSWITCH_WORKERS="many")["settings"]
    small = host.work / "small"
    faults = f"mkdir {small}; mount -t tmpfs -o size=1m tmpfs {small}; echo hosts: files >{small}/nss"
    faults += f"; mount --bind {small}/nss /etc/nsswitch.conf"
    env = {
        "APPSWITCH_RUN_DIR": f"{small}/no/run",
        "APPSWITCH_WITHOUT": "addfd-send",
        "APPSWITCH_NODE_INTERFACE": "eth0",
    }
    with host.namespace.call(lambda: socket.create_server(("", 7942))):
        found = doctor(host, faults, **env)
    assert "use Linux 5.14" in found.pop("kernel")
    assert "use Linux 5.14" in found.pop("run")
    assert "--run-dir" in found.pop("permissions")
    assert "0 MiB free" in found.pop("disk")
    assert "add dns" in found.pop("resolver")
    assert "--gossip-port" in found.pop("ports")
    assert found == {}


@with_compiled_parts
@pytest.mark.not_in("user", reason="runs `doctor` as root")
def test_faults_of_a_cluster(pair: Hosts, python: str) -> None:
    one, two = pair
    two.run([python, "-c", "import socket, time; s = socket.create_server(('', 80)); time.sleep(600)"], name="web")
    one.wait_service("web")
    assert doctor(one) == {}
    [web] = one.services("web")
    for port, mend in ((web["address"].rpartition(":")[2], "--port-range"), (7942, "open TCP and UDP port 7942")):
        two.namespace.drop(f"tcp dport {port}", verdict="reject with tcp reset")
        assert mend in doctor(one)["firewall"]
    two.namespace.pass_all()
    one.namespace.ip("address add 100.100.1.1/32 dev eth0")
    assert "--range 198.18.0.0/15" in doctor(one)["addresses"]
