"""What users see of allow lists and domains: long lists, denials, resolve, inspect and suggestions."""

import pytest

from support.policies import apply, rule
from support.program import wait_until
from support.released import Versions, use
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


@pytest.mark.not_in("secure", "owners", reason="has a host of a release before 0.3.0")
def test_a_suggested_policy_has_every_name_and_waits_for_old_members(appswitch_command, public, client_on):
    versions = Versions(appswitch_command, public, "0.2.0")
    with world(appswitch_command, 2) as internet:
        new, old = internet
        new.up("--node-interface", "eth0", "--node-name", "new", "--workers", "1")
        client = client_on(new, name="api")
        assert [client(f"reach({name!r})") for name in ("www.site.test", "shared.test")] == [OPEN, OPEN]
        text = new.cli("policy", "suggest")
        assert 'to = { domain = ["shared.test", "www.site.test"], port = 7, protocol = "tcp" }' in text

        # The released version stores `domain` as an unknown key.
        use(old, versions.released)
        old.up("--join", new.token(), "--node-name", "old", "--workers", "1")
        wait_until(lambda: len(new.members("alive")) == 2, new.describe)
        refusal = apply(new, text, status=1).stderr
        assert "the policy has domains, which these members are too old" in refusal
        assert f'ip = "{CDN}"' in new.cli("policy", "suggest")
        apply(old, rule("deny", server="domain = 7, port = 8") + rule("deny", server="domain = 'evil.test'"))
        wait_until(lambda: "enforce the policy's domains (old)" in str(new.ask("status")["problems"]), new.describe)

        use(old, versions.today)
        assert "the running switch is too old to enforce domains" in apply(old, text, status=1).stderr
        old.control("up", "--upgrade", status=0)
        wait_until(lambda: "too old" not in str(new.ask("status")["problems"]), new.describe)
        wait_until(lambda: old.control("resolve", "git.test:7").returncode == 0, old.describe)
        old.control("resolve", "git.test:8", status=1)
        old.control("resolve", "evil.test:7", status=1)

        apply(new, text)
        assert [client(f"reach({name!r})") for name in ("shared.test", "evil.test")] == [OPEN, DENIED]
        new.control("policy", "test", "api", "outside:shared.test:7", status=0)
        new.control("policy", "test", "api", "outside:evil.test:7", status=1)
