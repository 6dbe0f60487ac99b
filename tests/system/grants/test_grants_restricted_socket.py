"""What `appswitch` can do inside a sandbox, where the restricted socket is the only way to the switch."""

import json

import pytest

from appswitch.control import sandbox_socket, validation
from appswitch.switch.supervisor.control import MAX_CLIENTS_PER_SANDBOX
from support import modes
from support.needs import need
from system.grants.world import DENIED, EVIL, UNKNOWN

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

SOCKET = f"""
def dial():
    sock = socket.socket(socket.AF_UNIX)
    sock.connect({sandbox_socket.ADDRESS!r})
    return sock

def reply(sock):
    with sock, sock.makefile("rb") as file:
        return json.loads(file.read(int.from_bytes(file.read(4), "big")))

def request(**message):
    sock, data = dial(), json.dumps(message).encode()
    sock.sendall(len(data).to_bytes(4, "big") + data)
    return reply(sock)
"""
#: The requests that the socket answers.
ANSWERED = {"allow_lists", "denials", "runner"}


def test_a_sandbox_sees_only_its_own_denials(internet, sandbox_on, client_on):
    host = internet[0]
    agent, other = sandbox_on(host, name="agent"), client_on(host, "none", name="agent")
    assert other("reach('git.test')") == UNKNOWN
    assert agent("appswitch('denials', '--exit-code', '-o', 'json')") == [0, "[]\n"]
    assert agent(f"[reach('evil.test'), reach({EVIL!r})]") == [UNKNOWN, DENIED]
    host.cli("up", "--upgrade")
    code, text = agent("appswitch('denials', '--exit-code', '-o', 'json', env={})")
    assert (code, {row["destination"] for row in json.loads(text)}) == (1, {"evil.test", EVIL})
    host.control("denials", "--exit-code", "--filter", "client=nobody", status=0)

    assert "run outside the sandbox: appswitch allow agent evil.test\n" in agent("appswitch('denials')")[1]
    [own] = json.loads(agent("appswitch('allow', 'agent', '--json')")[1])
    assert own["entries"] == []
    assert "only its own" in agent(f"appswitch('allow', '{own['id'] + 1}')")[1]
    assert "cannot change an allow list" in agent("appswitch('allow', 'agent', 'evil.test')")[1]

    for words in ("'ps'", "'up', env={}", "'run', '--', 'true'"):
        code, text = agent(f"appswitch({words})")
        assert (bool(code), "does not work inside a sandbox" in text) == (True, True), text


def test_the_socket_refuses_other_requests_and_limits_its_clients(internet, sandbox_on):
    host = internet[0]
    agent, other = sandbox_on(host, options=["--egress=allow"]), sandbox_on(host)
    agent(SOCKET)
    other(SOCKET)
    assert {op for op in validation.TYPES if agent(f"request(op={op!r})")["ok"]} <= ANSWERED
    for fields in (
        "op='down', force=True, on_behalf_of=0",
        "op='allow', target='1', entries=['evil.test']",
        "op='debug', target='1'",
    ):
        assert "cannot ask the switch for this" in agent(f"request({fields})")["error"]

    # The control socket knows a sandbox by its network namespace, even if it has no list.
    inside = [need("nsenter"), f"--net=/proc/{agent.pid}/ns/net", host.command_line([])[0], "drain", "nobody"]
    host.start(inside, "inside", modes.MYSELF).wait_output("may only read from the switch")

    agent(f"held = [dial() for _ in range({MAX_CLIENTS_PER_SANDBOX})]")
    assert "too many requests" in agent("reply(dial())")["error"]
    assert other("request(op='denials')") == {"ok": True, "result": []}
