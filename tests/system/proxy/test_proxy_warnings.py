"""Nothing uses, learns or advises an allow list with a proxy in it, without a warning."""

import socket

import pytest

from system.grants.world import CDN, denials

pytestmark = pytest.mark.slow

EVERY_SITE = "leads to every site"
NAMED = {"HTTPS_PROXY": "http://alice:secret@Shared.test:7/"}
LOCAL = {"http_proxy": "localhost:3128"}


def connect(internet, name, environment, options, *urls):
    """Have curl connect to each URL itself, and return what `run` has said."""
    command = ["curl", "--silent", "--noproxy", "*", "--max-time", "20", *urls]
    return internet[0].check(command, name=name, options=options, env=environment).stderr


@pytest.mark.extended
def test_a_list_with_the_proxy_gets_a_warning(internet):
    def warning(environment, *options):
        return internet[0].check(["true"], options=options, env=environment, status=0).stderr

    assert warning(NAMED, "--egress-allow=*.test") == (
        f"appswitch: warning: the allow list includes the proxy shared.test:7, which {EVERY_SITE}: remove it, and use "
        "--egress-proxy http://shared.test:7\n"
    )
    assert "includes the proxy 192.0.2.2:1080" in warning({"all_proxy": f"socks5h://{CDN}"}, "--egress-allow=0.0.0.0/0")
    assert "--host-port includes the proxy localhost:3128" in warning(LOCAL, "--egress-allow=none", "--host-port=all")
    assert "keep it out of the allow list" in warning(NAMED, "--egress-allow=shared.test:8")
    assert warning(NAMED | LOCAL, "--host-port=all") == ""


def test_denials_and_flows_do_not_advise_allowing_the_proxy(internet):
    host = internet[0]
    environment = NAMED | LOCAL | {"ALL_PROXY": f"{CDN}:8"}
    with host.namespace.call(lambda: socket.create_server(("127.0.0.1", 3128))):
        urls = "http://shared.test:7", f"http://{CDN}:8", "http://127.0.0.1:3128"
        connect(internet, "advised", environment, ["--egress-allow=git.test"], *urls)
    rules = denials(host, "advised")
    [refusal] = [row["rule"] for row in host.cli("flows", "--from=advised", "-o", "json") if row["port"] == 3128]
    for rule in (rules["shared.test", 0], rules[CDN, 8], refusal):
        assert f"this is a proxy, which {EVERY_SITE}: use --egress-proxy http://" in rule
    assert "secret" not in repr(rules)


def test_a_learned_list_with_the_proxy_gets_a_warning(internet):
    host = internet[0]
    with host.namespace.call(lambda: socket.create_server(("127.0.0.1", 3128))):
        code = "import socket; [socket.create_connection(to) for to in (('shared.test', 7), ('127.0.0.1', 3128))]"
        options = ["--egress-audit", "--host-port=3128"]
        host.check(["python3", "-Sc", code], name="learner", options=options, env=NAMED | LOCAL, status=0)
    result = host.control("policy", "suggest", "--allow-list", "learner")
    for text in (result.stdout, result.stderr):
        assert "do not allow shared.test: this is a proxy" in text
        assert "do not allow 127.0.0.1: this is a proxy" in text
