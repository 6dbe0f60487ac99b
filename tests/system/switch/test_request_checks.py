"""The edges of requests and messages."""

import socket

import pytest

from appswitch.linux.sockets import fd_passing
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.identity import Refusal
from appswitch.switch.program_request import MAX_COMMAND_LENGTH, MAX_EXPOSURES, MAX_WAIT_FOR, check_request
from appswitch.switch.registry import Registry
from appswitch.switch.supervisor.programs import tagging
from support.modes import MYSELF
from system.switch.claims import RANGE, claim


def test_only_a_program_with_a_name_or_address_publishes() -> None:
    wish = {"options": {"expose": ["8080:80"]}}
    for who in ({"name": "web"}, {"ip": "10.0.0.1"}):
        assert check_request(wish | who).options.expose
    with pytest.raises(Refusal, match="without a name"):
        check_request(wish)


def test_a_message_is_skipped_also_when_its_sender_has_died() -> None:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        ours.send(b"never read")
        theirs.send(b"first")
        theirs.send(b"second")
        theirs.close()
        fd_passing.skip(ours)
        assert ours.recv(9) == b"second"


def test_programs_are_limited_per_user_except_for_root() -> None:
    registry = Registry(RANGE, per_user=1)
    for uid in (0, 0, MYSELF.uid + 1, MYSELF.uid + 2):
        claim(registry, uid)
    with pytest.raises(Refusal, match="the limit"):
        claim(registry, MYSELF.uid + 1)


def test_no_hostname_takes_another_programs_name() -> None:
    registry = Registry(RANGE)
    claim(registry, 0, name="web")
    with pytest.raises(Refusal, match="the hostname 'web' is already a name of"):
        claim(registry, name="mine", hostname="web")


def test_shared_names_are_published_to_other_hosts() -> None:
    registry = Registry(RANGE, ["db-*"])
    for name in ("db-1", "web", None):
        assert [told.open for told in registry._claims(claim(registry, name=name))] == [name == "db-1"]


def test_a_request_may_go_up_to_its_limits() -> None:
    word = "x" * MAX_COMMAND_LENGTH
    assert check_request({"options": {"wait_for": ["db"] * MAX_WAIT_FOR}}, [word]).argv == (word,)
    with pytest.raises(Refusal, match="at most"):
        check_request({"options": {"wait_for": ["db"] * (MAX_WAIT_FOR + 1)}})


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        ({"options": {"expose": ["8080:80"] * (MAX_EXPOSURES + 1)}}, "--expose: give at most"),
        ({"options": {"host_port": ["http"]}}, "--host-port"),
        ({"options": {"forward": True}, "tags": ["app.file=1"]}, "--forward is not for"),
        (
            {"options": {"egress_proxy": "http://ann@proxy.test:3128"}, "proxy_password": "x" * 9999},
            "password has at most",
        ),
    ],
)
def test_the_switch_repeats_the_checks_of_the_command_line(message: dict[str, object], reason: str) -> None:
    with pytest.raises(Refusal, match=reason):
        check_request({"name": "web"} | message)


def test_no_tag_of_an_engine_or_an_application_can_be_set_afterwards() -> None:
    entry = claim(Registry(RANGE), name="web")
    entry.container = Container("id", "", "", None)
    assert tagging._with_changed_tags([entry], ["tier=db"])[0].identity.tags == (("tier", "db"),)
    for tag, reason in ((engine_tags.ACCESS, "what its engine knows"), ("app.file", "the application's file")):
        with pytest.raises(Refusal, match=reason):
            tagging._with_changed_tags([entry], [f"{tag}=1"])
