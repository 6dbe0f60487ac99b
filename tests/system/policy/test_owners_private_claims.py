"""Under root's switch, a user's mock of an outside server gets only that user's clients."""

import re

import pytest

from support import modes, released
from support.policies import apply
from support.program import wait_until
from system.grants.conftest import client_on
from system.grants.world import CDN, GIT4, world
from system.kernel.using import KERNEL, need_hooks
from system.secure import using

__all__ = ["client_on"]
pytestmark = [
    pytest.mark.slow,
    pytest.mark.not_in("user", "owners", "restart", reason="starts root's switch, with owners of its own"),
]

SHARED = modes.MODES[2]
#: The real servers echo. A mock sends a byte of its own, which `reach` reports as "closed".
REAL, MOCK = ["ok", "ok"], ["closed", "closed"]
SERVE = """
import threading
def serve_datagrams(sock):
    while True:
        sock.sendto(b"m", sock.recvfrom(9)[1])
def serve_connections(listener):
    while True:
        with listener.accept()[0] as sock:
            sock.recv(9)
            sock.send(b"m")
datagrams = socket.socket(type=socket.SOCK_DGRAM)
datagrams.bind(("", 7))
threading.Thread(target=serve_datagrams, args=[datagrams], daemon=True).start()
threading.Thread(target=serve_connections, args=[socket.create_server(("", 7))], daemon=True).start()
"""


def mock(client_on, lab, name, *options):
    """Start an ordinary user's server on the first host, and wait until all hosts know it."""
    server = client_on(lab[0], name=name, options=options)
    server(SERVE)
    for host in lab:
        host.wait_service(name, 7, 2)
    return server


def reached(client):
    return client(f"[reach('git.test'), reach({CDN!r})]")


def test_only_an_owner_gets_the_clients_of_other_users(appswitch_command, client_on):
    need_hooks()
    using.need_wireguard()
    with world(appswitch_command, 2, mode=SHARED) as lab:
        lab[0].up("--node-interface", "eth0", "--secure", *using.LEAN)  # only a secure cluster reserves such names
        lab[1].up("--join", lab[0].token(), *using.LEAN)
        lab.await_members()
        own = client_on(lab[1])
        roots = [client_on(host, user=modes.MYSELF) for host in lab]
        roots.append(client_on(lab[0], user=modes.MYSELF, options=KERNEL))
        mocks = [mock(client_on, lab, "git.test"), mock(client_on, lab, "cdn", f"--ip={CDN}")]
        assert reached(own) == [MOCK, MOCK]
        assert list(map(reached, roots)) == [[REAL, REAL]] * 3
        assert roots[0]("[socket.gethostbyname('git.test'), rcode('cdn'), rcode('git.test.appswitch')]") == [GIT4, 3, 3]

        advice = [re.search(r"only programs of user .* \[\[owner]] (.*)", each.program.errors())[1] for each in mocks]
        apply(lab[0], "".join("\n".join(["[[owner]]", *re.findall("`(.*?)`", each), ""]) for each in advice))
        for client in roots:
            wait_until(lambda client=client: reached(client) == [MOCK, MOCK], lambda: "the granted mocks")
        apply(lab[0], "default = 'group'")
        for client in roots:
            wait_until(lambda client=client: reached(client) == [REAL, REAL], lambda: "the real servers")

        for each in mocks:
            each.close()
        wait_until(lambda: not any(host.services(port=7) for host in lab), lambda: "the end of the mocks")
        wait_until(lambda: "cdn" in str(lab[1].ask("reservations")), lambda: "the end of their claims")
        assert list(map(reached, roots)) == [[REAL, REAL]] * 3
        for client in (own, *roots):
            client.close()


def test_a_running_mock_keeps_its_clients_across_the_upgrade(appswitch_command, public, client_on):
    versions = released.Versions(appswitch_command, public)
    with world(appswitch_command, mode=SHARED) as lab:
        [host] = lab
        released.use(host, versions.released)
        host.up(*using.LEAN)
        old = mock(client_on, lab, "git.test")
        released.use(host, versions.today)
        host.control("up", "--upgrade", status=0)
        new, client = mock(client_on, lab, "cdn", f"--ip={CDN}"), client_on(host, user=modes.MYSELF)
        assert reached(client) == [MOCK, REAL]
        assert host.ask("status")["dns_forward"] == "auto"
        for actor in (old, new, client):
            actor.close()
