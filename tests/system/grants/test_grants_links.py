"""`--link ALIAS=NAME` with an outside name."""

import pytest

from system.grants.world import CDN, DENIED, GIT4, LISTED, OPEN, UNKNOWN, denials

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]
#: The SERVFAIL that keeps a search for an alias from going on to a stranger in the host's domain.
SEARCH_ENDED = ["gaierror(-3, 'Temporary failure in name resolution')"] * 2


def links(**names):
    return [f"--link={alias}={name}" for alias, name in names.items()]


def test_an_alias_resolves_as_its_name_does(internet, client_on):
    [host] = internet
    host.hosts_file.write_text(f"127.0.0.1 localhost\n{LISTED} pinned.test\n")
    outside = links(wiki="www.site.test", six="six.test", gone="gone.test", pinned="pinned.test")
    client = client_on(host, name="linked", options=outside + links(short="web", own="git.test.appswitch"))
    assert client("socket.gethostbyname('wiki')") == CDN  # although the search domain has a `wiki`
    assert client("[reach('wiki'), reach('six'), reach('pinned'), rcode('wiki', tcp=True)]") == [OPEN, OPEN, OPEN, 0]
    assert "www.site.test" in host.control("resolve", "wiki:7", "--as", "linked").stdout
    internet.asked.clear()
    assert client("[reach('gone.'), reach('short.'), reach('own.')]") == [UNKNOWN] * 3
    assert client("[reach('gone'), reach('short'), reach('own')]") == [SEARCH_ENDED] * 3
    assert not {"web", "git.test"} & set(internet.asked)

    client_on(host, name="www.site.test", options=["--ip=10.1.2.3"])
    assert client("socket.gethostbyname('wiki')") == "10.1.2.3"


def test_a_list_judges_the_name_and_not_the_alias(internet, client_on):
    options = links(code="git.test", bad="evil.test", db="db.site.test")
    client = client_on(internet[0], "git.test:7", "bad", "*.site.test", name="judged", options=options)
    internet.asked.clear()
    assert client(f"[reach({GIT4!r}), reach('code'), reach('code', 8)]") == [DENIED, OPEN, DENIED]
    assert client("[reach('bad'), reach('db')]") == [SEARCH_ENDED, DENIED]  # a wildcard grants no private address
    assert set(internet.asked) == {"git.test", "db.site.test"}
    assert {name for name, port in denials(internet[0], "judged") if not port} == {"evil.test"}
