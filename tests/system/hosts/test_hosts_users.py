"""Connections between hosts belong to the programs' users: a host's firewall may go by that."""

from collections.abc import Callable

import pytest

from support.hosts import Host, Hosts
from support.modes import ORDINARY
from system.service.acting import Actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.security,
    pytest.mark.not_in("user", reason="needs root beside another user"),
]

_SOCKET = "__import__('os').fstat({}.fileno()).st_ino"


def user_on(host: Host, inode: int) -> int:
    """Whose a TCP socket of this host is (proc_net(5))."""
    lines = [
        line.split() for line in host.namespace.do("tail", "-qn+2", "/proc/net/tcp", "/proc/net/tcp6").splitlines()
    ]
    [uid] = {int(fields[7]) for fields in lines if int(fields[9]) == inode}
    return uid


def test_both_ends_belong_to_their_programs_users(pair: Hosts, actor_on: Callable[..., Actor]) -> None:
    who = ["--user", f"{ORDINARY.uid}:{ORDINARY.gid}"]
    server = actor_on(pair[1], "web", options=who)
    client = actor_on(pair[0], options=who)
    roots = actor_on(pair[0])
    server("l = listen(80)")
    pair[0].wait_service("web", 80)
    for one, owner in ((client, ORDINARY.uid), (roots, 0)):
        one("s = call('web', 80)")
        server("c, _ = take(l)")
        assert user_on(pair[0], one(_SOCKET.format("s"))) == owner
        assert user_on(pair[1], server(_SOCKET.format("c"))) == ORDINARY.uid
