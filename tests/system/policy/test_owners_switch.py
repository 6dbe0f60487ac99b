"""Owners on one host, with real programs."""

import socket
from ipaddress import IPv4Network

import pytest

from appswitch.control import wire
from appswitch.control.requests import ChangeTags
from appswitch.model.address import unpack
from appswitch.model.containers.container import Attachment, Container
from appswitch.model.virtual_ip import derived_vip
from support import modes
from support.launcher import FELL_BACK, launcher_of, with_compiled_parts, without_python
from support.policies import ALLOWED, DENIED, SERVE, apply, outcome, owner, rule
from system.policy.fixtures import SHARED, only

pytestmark = pytest.mark.not_in("owners", reason="has owners of its own")

BY = f"user = {modes.ORDINARY.uid}"
TEXT = owner("name = ['db*', 'mail']", BY) + owner("tag = ['tier=db', 'engine.network=back']\nip = '10.1.0.0/16'", BY)


def register(switch, container=None, **request):
    """The error of a request by root, or ""."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(str(switch.run_dir / "control.sock"))
        wire.send(sock, {"op": "register", **request} | ({"pid": 1, "container": container} if container else {}))
        return wire.receive(sock).get("error", "")


@only(SHARED)
def test_only_the_owner_claims_and_a_program_that_came_first_gives_way(switch, udp_on):
    root, network = modes.MYSELF, IPv4Network(switch.ask("status")["range"])
    squatter = udp_on(switch, "db1", ip="10.9.0.1", user=root)
    web = udp_on(switch, "web", user=root, tags=["tier=db", "a=b"], options=["--hostname=mail"])
    squatter(SERVE + "; l = listen(81)")
    client = udp_on(switch)
    client("held = call('db1', 81)")

    said = apply(switch, TEXT + rule("allow", "name = 'web'"), "--cut")
    for program, what in (("db1", "name 'db1'"), ("web", "tag 'tier=db'"), ("mail", "name 'mail'")):
        assert any(line.startswith(f"{program} loses") and what in line for line in said.stdout.splitlines())
    assert "p.toml:9:1: a rule allows by the name 'web', which has no owner" in said.stderr
    assert client("outcome_of(lambda: held.recv(1).decode())") in ("", "ECONNRESET")
    assert "reserves for others: db1, web;" in str(switch.ask("status")["problems"])
    assert {(row["state"], "line 1 of" in row["state_reason"]) for row in switch.services("db1")} == {("denied", True)}
    assert outcome(client, "10.9.0.1") == DENIED
    assert "line 1 of policy 1" in switch.ask("denials")[-1]["rule"]

    db = udp_on(switch, "db1", tags=["tier=db"])
    db(SERVE)
    assert (outcome(client, "db1"), outcome(web, "db1")) == (ALLOWED, DENIED)
    switch.cli("tag", "web", "a-")
    switch.cli("tag", "web", "tier-")
    assert outcome(web, "db1") == ALLOWED
    assert "line 4 of policy 1" in switch.control("tag", "web", "tier=db", status=1).stderr

    udp_on(switch, "mail.shop", user=root)
    assert "the name 'mail'" in switch.control("tag", "mail.shop", "compose.project=shop", status=1).stderr

    live = client("gethostbyname('db1')")
    box = Container("id", "", "", None, engine_namespace=1)
    for line, request in (
        (1, {"name": "db2"}),
        (1, {"name": "db1", "ip": "10.9.0.7"}),
        (1, {"name": "x", "hostname": "db3"}),
        (1, {"ip": live}),
        (1, {"ip": unpack(derived_vip("mail", network))}),
        (1, {"ip": unpack(derived_vip("db4", network))}),
        (4, {"ip": "10.1.2.3"}),
        (4, {"tags": ["tier=db"]}),
        (1, {"name": "mail.shop", "tags": ["compose.project=shop"]}),
        (1, {"name": "a.b.pod", "container": box._replace(alias="mail")}),
        (4, {"name": "x", "container": box._replace(attachments=[Attachment("10.1.0.2", 24, routed=True)])}),
        (
            4,
            {
                "name": "x",
                "container": box._replace(access="members", attachments=[Attachment("10.2.0.2", 24, "back")]),
            },
        ),
    ):
        assert f"which line {line} of policy 1 reserves for user {modes.ORDINARY.uid}" in register(switch, **request)
    assert register(switch, name="free", ip="10.2.0.1", tags=["tier=web"]) == ""
    assert "line 1 of policy 1" in switch.check(["true"], name="db2", user=root, status=125).stderr

    switch.cli("policy", "rollback")
    assert client("gethostbyname('mail')") == web("gethostbyname(gethostname())")
    assert outcome(client, "10.9.0.1") == ALLOWED
    assert "denied" not in {row["state"] for row in switch.services("db1")}
    warned = apply(switch, owner("name = 'x'", "host = 'nowhere'") + owner("name = 'y'", "user = 'rooot'")).stderr
    assert "p.toml:1:1: this owner names the host 'nowhere'" in warned
    assert "p.toml:4:1: this owner names the user 'rooot'" in warned


@pytest.mark.slow
@only(SHARED)
@with_compiled_parts
def test_the_launcher_starts_only_the_owners_program(switch, appswitch_command):
    program = launcher_of(appswitch_command(modes.MYSELF))
    apply(switch, owner("name = 'db'", "user = 'root'") + owner("name = 'mail'", BY))
    for name, wanted in (("db", "started"), ("mail", FELL_BACK)):
        started = switch.start(without_python(program, "--name", name, "--", "echo", "started"), "run", modes.MYSELF)
        started.wait()
        assert started.output().startswith(wanted)


@pytest.mark.slow
@only(SHARED)
def test_new_tags_apply_at_once_to_a_port_that_was_just_denied(switch, udp_on):
    udp_on(switch, "db1", tags=["group=a"])(SERVE)
    client = udp_on(switch, "web")
    client("s = udp(); s.connect(('db1', 80))")
    assert client("outcome_of(lambda: talk(s, b'?'))") == DENIED[1]
    switch.request(ChangeTags(target="web", changes=["group=a"]))
    assert client("outcome_of(lambda: talk(s, b'?'))") == ALLOWED[1]
