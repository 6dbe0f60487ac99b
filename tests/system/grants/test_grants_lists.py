"""What a program with an allow list can reach and look up."""

import pytest

from support.internet import RESOLVER, destinations
from system.grants.world import (
    CDN,
    DENIED,
    EVIL,
    GIT4,
    GIT6,
    LINK_LOCAL,
    LISTED,
    OPEN,
    OTHER_DNS,
    PRIVATE,
    UNKNOWN,
    denials,
)

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

NXDOMAIN, REFUSED = 3, 5


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_a_program_reaches_its_names_and_nothing_else(internet, client_on, generator):
    entries = "git.test:7", "six.test:7", "*.site.test:7", "shared.test:8", "203.0.113.0/24:7"
    client = client_on(internet[0], *entries, name=generator, options=["--generator", generator])
    internet.asked.clear()
    with internet.capture() as packets:
        assert client(f"[reach({GIT4!r}), reach({GIT6!r})]") == [DENIED, DENIED]
        assert client(f"[reach('GIT.test.'), reach('six.test'), reach({GIT4!r}), reach({GIT6!r})]") == [OPEN] * 4
        assert client("[reach('git.test', 8), reach('six.test', 8)]") == [DENIED, DENIED]
        # Through two aliases. Each name of an address adds its own ports.
        assert client(f"[reach('www.site.test'), reach({CDN!r}, 8)]") == [OPEN, DENIED]
        assert client(f"[reach('shared.test', 8), reach({CDN!r}, 7)]") == [OPEN, OPEN]
        assert client(f"[reach({LISTED!r}), reach({LISTED!r}, 8), reach({EVIL!r})]") == [OPEN, DENIED, DENIED]
        assert client("[reach('evil.test'), reach('site.test'), reach('node.cdn.test')]") == [UNKNOWN] * 3
        assert destinations(packets()) == {RESOLVER, GIT4, GIT6, CDN, LISTED}
    assert set(internet.asked) == {"git.test", "six.test", "www.site.test", "shared.test"}
    recorded = denials(internet[0], generator)
    assert recorded[GIT6, 8].endswith("add --egress-allow six.test:8")
    assert recorded[EVIL, 7] == f"not in the allow list: add --egress-allow {EVIL}:7"
    assert {name for name, port in recorded if not port} == {"evil.test", "site.test", "node.cdn.test"}


def test_a_grant_belongs_to_the_program_that_asked(internet, client_on):
    first, second = (client_on(internet[0], "git.test", name="twin") for _ in range(2))
    assert first("reach('git.test')") == OPEN
    assert second(f"[reach({GIT4!r}), rcode('git.test', tcp=True), reach({GIT4!r})]") == [DENIED, 0, OPEN]


def test_no_other_query_leaves(internet, client_on):
    client = client_on(internet[0], "*.site.test", "wiki.corp.test", OTHER_DNS, name="asker")
    internet.asked.clear()
    with internet.capture() as packets:
        for server in ("127.0.0.1", "127.0.0.53", RESOLVER, OTHER_DNS, GIT6):
            assert client(f"[rcode('evil.test', {server!r}, tcp) for tcp in (False, True)]") == [NXDOMAIN] * 2
        assert client("[rcode('evil.test', qtype=each) for each in (2, 15, 16, 33, 65, 255)]") == [NXDOMAIN] * 6
        assert client("rcode('version.bind', qtype=16, qclass=3)") == NXDOMAIN
        assert client("[rcode(each) for each in ([], ['a.site', 'test'], '1.2.0.192.in-addr.arpa')]") == [NXDOMAIN] * 3
        for multicast in (("224.0.0.251", 5353), ("224.0.0.252", 5355), ("224.0.0.1", 53)):  # mDNS, LLMNR and DNS
            client(f"socket.socket(type=socket.SOCK_DGRAM).sendto(question(['evil', 'local']), {multicast})")
        assert client("reach('secret')") == UNKNOWN  # also with the search domain
        assert (destinations(packets()), internet.asked) == (set(), [])
        # Even a listed name is refused at another server, and no resolver answers in that one's place.
        assert client(f"[rcode('www.site.test', {OTHER_DNS!r}), reach('wiki')]") == [REFUSED, OPEN]
        assert destinations(packets()) == {RESOLVER, GIT4}


def test_a_name_that_needs_a_search_domain_is_denied_by_its_full_name(internet, client_on):
    client = client_on(internet[0], "wiki", "db.prod", "db.test", "git.test", "*.site.test", name="short")
    assert client("[reach(name) for name in ('wiki', 'db.prod', 'gone.site.test', 'secret')]") == [UNKNOWN] * 4
    # With a high `ndots`, the search domain comes first.
    names = "git.test.corp.test", "git.test", "db.test.corp.test", "db.test"
    assert client(f"[rcode(name) for name in {names}]") == [NXDOMAIN, 0, NXDOMAIN, NXDOMAIN]
    recorded = denials(internet[0], "short")
    assert {name for name, _ in recorded} == {f"{name}.corp.test" for name in ("wiki", "db.prod", "db.test", "secret")}
    assert recorded["wiki.corp.test", 0].endswith("search domain to wiki: add --egress-allow wiki.corp.test")


def test_a_name_does_not_lead_into_the_local_network(internet, client_on):
    client = client_on(internet[0], "*.site.test", "local.test", name="rebound")
    assert client("reach('db.site.test')") == DENIED
    rule = denials(internet[0], "rebound")[PRIVATE, 7]
    assert rule.endswith("a wildcard does not grant a private address: add --egress-allow db.site.test:7")
    assert client(f"[rcode('local.test'), reach({LINK_LOCAL!r})[0]]") == [0, "EHOSTUNREACH"]
    assert client_on(internet[0], "db.site.test")("reach('db.site.test')") == OPEN


@pytest.mark.not_in("restart", reason="its set-up edits the program's hosts file, which a restart renews")
def test_only_the_hosts_own_file_grants(internet, client_on):
    host = internet[0]
    client = client_on(host, "filed.test")
    client(f"os.write(os.open('{host.run_dir}/stats/hosts', os.O_WRONLY), b'{EVIL} filed.test\\n')")  # its own copy
    assert client(f"[reach('filed.test'), reach({LISTED!r})]") == [DENIED, DENIED]
    host.hosts_file.write_text(f"127.0.0.1 localhost\n{LISTED} other.test Filed.Test. # evil.test\n")
    assert client(f"reach({LISTED!r})") == OPEN
    host.hosts_file.write_text("127.0.0.1 localhost\n")
    assert client(f"reach({LISTED!r})") == DENIED


def test_an_audit_allows_everything_and_records_what_the_list_lacks(internet, client_on):
    client = client_on(internet[0], "git.test:7", name="audited", options=["--egress-audit"])
    calls = f"[reach('git.test'), reach('evil.test', 8), reach({LISTED!r}), reach('nowhere.test')]"
    assert client(calls) == [OPEN, OPEN, OPEN, UNKNOWN]
    assert denials(internet[0], "audited") == {
        ("evil.test", 0): "audit: not in the allow list: add --egress-allow evil.test",
        (EVIL, 8): "audit: not in the allow list: add --egress-allow evil.test:8",
        (LISTED, 7): f"audit: not in the allow list: add --egress-allow {LISTED}:7",
    }
