"""What users see of allow lists and domains: long lists, denials, resolve, inspect and suggestions."""

import pytest

from support.policies import apply
from system.grants.world import CDN, DENIED, EVIL, OPEN, UNKNOWN, world

pytestmark = pytest.mark.slow


def test_a_long_list_reaches_the_worker_and_explains_its_denials(internet, client_on):
    host = internet[0]
    lines = [f"*.a-rather-long-name-{number}.example.test:443  # comment" for number in range(19_999)]
    (host.work / "list").write_text("\n".join([*lines, "Git.Test.:7"]))
    client = client_on(host, "@list", name="builder")
    host.control("up", "--upgrade", status=0)  # the keeper has to pass the list on
    assert [client(f"reach{target}") for target in (("git.test", 7), ("git.test", 8))] == [OPEN, DENIED]
    assert client("reach('evil.test')") == UNKNOWN

    denials = " ".join(host.cli("denials", "--wide", "--filter", "client=builder").split())
    assert "evil.test evil.test dns not in the allow list: add --egress-allow evil.test" in denials
    assert "8 not in the allow list: add --egress-allow git.test:8" in denials
    assert "and 19,995 more" in host.cli("inspect", "builder")

    def resolve(target, status):
        return host.control("resolve", target, "--as", "builder", status=status)

    assert "port 7" in resolve("git.test", 0).stdout
    assert "add --egress-allow xn--bcher-kva.test:443" in resolve("Bücher.test", 1).stdout
    assert f"add --egress-allow {EVIL}:7" in resolve(f"{EVIL}:7", 1).stdout
    assert "write git.test:443" in resolve("https://git.test/", 1).stderr
    suggested = host.cli("policy", "suggest", "--allow-list", "builder", "-o", "json")
    assert (suggested["entries"], suggested["denied"]) == (["git.test:7"], ["evil.test", "git.test:8"])

    warned = host.check(["true"], options=["--egress=deny", "--egress-allow=git.test"], status=0)
    assert "allows nothing" in warned.stderr
    assert "write a.test:443" in host.check(["true"], options=["--egress-allow=https://a.test"], status=125).stderr


def test_a_suggested_list_has_an_address_that_was_used_before_its_lookup(internet, client_on):
    host = internet[0]
    steps = f"[reach({EVIL!r}), reach('evil.test'), reach('shared.test'), reach({CDN!r})]"
    assert client_on(host, name="audited", options=["--egress-audit"])(steps) == [OPEN] * 4
    entries = host.cli("policy", "suggest", "--allow-list", "audited", "-o", "json")["entries"]
    assert client_on(host, *entries)(steps) == [OPEN] * 4
    assert f"{CDN}:7" not in entries


def test_a_suggested_policy_has_every_name(appswitch_command, client_on):
    with world(appswitch_command, 1) as [new]:
        new.up("--workers", "1")
        client = client_on(new, name="api")
        assert [client(f"reach({name!r})") for name in ("www.site.test", "shared.test")] == [OPEN, OPEN]
        text = new.cli("policy", "suggest")
        assert 'to = { domain = ["shared.test", "www.site.test"], port = 7, protocol = "tcp" }' in text

        apply(new, text)
        assert [client(f"reach({name!r})") for name in ("shared.test", "evil.test")] == [OPEN, DENIED]
        new.control("policy", "test", "api", "outside:shared.test:7", status=0)
        new.control("policy", "test", "api", "outside:evil.test:7", status=1)
