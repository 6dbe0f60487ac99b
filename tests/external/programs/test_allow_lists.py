"""An ordinary user's real clients reach the names on their allow list, and no packet leaves for anything else."""

import contextlib
import re
import shlex

import pytest

from external.programs import outside_servers
from support import modes, squid
from support.internet import RESOLVER, Internet, destinations
from support.needs import need
from support.program import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.starts_first, pytest.mark.security]

#: ssh and PostgreSQL need a user with an entry in /etc/passwd.
NOBODY = modes.Person(65534, 65534)
FORBIDDEN_NAME, FORBIDDEN_ADDRESS = "forbidden.test", "203.0.113.66"
SQUID = "203.0.113.80"
RECORDS = {
    "www.site.test": ["2001:db8::1"],
    "git.test": ["203.0.113.2"],
    "pypi.test": ["203.0.113.3"],
    "npm.test": ["203.0.113.3"],
    outside_servers.FILES: ["edge.test"],
    "edge.test": ["203.0.113.4"],
    "db.test": ["10.9.0.5"],
    "api.site.test": ["203.0.113.6"],
    "time.test": ["203.0.113.7"],
    FORBIDDEN_NAME: [FORBIDDEN_ADDRESS],
}
LEARNED = "files.cdn.test:80 db.test:5432 git.test:22 npm.test:80 pypi.test:80 api.site.test:80 www.site.test:80"
LEARNED += " time.test:123"
UDP = "import socket, sys; s = socket.socket(type=2); s.connect((sys.argv[1], 123)); s.send(b'hello'); print(s.recv(9))"


def clients(python, go_http):
    """Map each client's usual server to a command that prints hello if it reaches the server `$1`."""
    ssh = f"{need('ssh')} -F none -i ../key -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null"
    pip = f"{need('pip3')} install -q --isolated --no-cache-dir --disable-pip-version-check --retries 0 --target ."
    npm = f"{need('npm')} install --prefix . --cache cache --no-audit --no-update-notifier --fetch-retries 0"
    return {
        "www.site.test": f"{need('curl')} -sSf http://$1/hello",
        "git.test": f"git -c core.sshCommand='{ssh}' clone -q root@$1:origin && git -C origin log",
        "pypi.test": f"{pip} --trusted-host $1 --trusted-host files.cdn.test -i http://$1/simple tiny && cat tiny.py",
        "npm.test": f"{npm} --registry http://$1 tiny && cat node_modules/tiny/package.json",
        "db.test": f"{need('psql')} -X -h $1 -U postgres -c \"select 'hello'\"",
        "api.site.test": f"{go_http} get http://$1/hello",
        "time.test": f"{python} -c {shlex.quote(UDP)} $1",
    }


@pytest.fixture(scope="module")
def internet(appswitch_command, go_http):
    if modes.MYSELF.uid != 0:
        pytest.skip("servers in namespaces need root")
    with contextlib.closing(Internet(appswitch_command, mode=modes.Mode("user-own", NOBODY, NOBODY))) as made:
        made.records |= RECORDS
        for address in {address for [address] in RECORDS.values() if address not in RECORDS}:
            made.serve(address, 123)
        made[0].up()
        outside_servers.start(made, go_http)
        yield made


def reached(host, commands, options, server=None, env=None):
    """Run all clients as one program. Return the usual servers of those that succeed, and their error messages."""
    script = 'attempt() (cd "$(mktemp -dp .)" && sh -c "$1" sh "$2" | grep -q hello && echo "$3")\n'
    script += "".join(f"attempt {shlex.join([text, server or usual, usual])}\n" for usual, text in commands.items())
    result = host.check(["sh", "-c", script + "true"], options=options, status=0, timeout=300, env=env)
    return result.stdout.split(), result.stderr


@pytest.mark.timeout(900)
def test_real_clients_learn_their_list_and_reach_nothing_else(internet, python, go_http):
    host, commands = internet[0], clients(python, go_http)

    def check(options, expected, server=None):
        succeeded, errors = reached(host, commands, options, server)
        assert succeeded == list(expected), errors

    check(["--egress-audit"], commands)
    learned = host.cli("policy", "suggest", "--allow-list")
    assert re.sub("#.*", "", learned).split() == LEARNED.split()

    (host.work / "allowed").write_text(learned.replace("www.site", "*.site"))
    internet.asked.clear()
    with internet.capture() as packets:
        check(["--egress-allow", "@allowed"], commands)
        check(["--egress-allow", "@allowed"], [], FORBIDDEN_NAME)
        check(["--egress-allow", "@allowed"], [], FORBIDDEN_ADDRESS)
        seen = packets()
        allowed = {address for [address] in RECORDS.values() if address not in RECORDS} - {FORBIDDEN_ADDRESS}
        assert destinations(seen) == {RESOLVER, *allowed}
        assert not any(b"forbidden" in packet for packet in seen)
        assert set(internet.asked) == {*commands, outside_servers.FILES}
        denied = {row["rule"].split()[-1] for row in host.ask("denials") if not row["rule"].startswith("audit")}
        assert denied == {FORBIDDEN_NAME, *(f"{FORBIDDEN_ADDRESS}:{port}" for port in (22, 80, 123, 5432))}

        # Only the list has stopped them, and the capture would have shown their packets.
        check([], commands, FORBIDDEN_NAME)
        seen = packets()
        assert FORBIDDEN_ADDRESS in destinations(seen)
        assert any(b"forbidden" in packet for packet in seen)


@pytest.mark.timeout(900)
def test_real_clients_work_in_a_sandbox(internet, python, go_http):
    commands = clients(python, go_http)
    options = ["--sandbox", "--read", str(go_http), "--egress-allow", LEARNED]
    succeeded, errors = reached(internet[0], commands, options, env={"HOME": "/home/nobody"})
    assert succeeded == list(commands), errors


def test_real_clients_pass_squid_on_a_network_without_dns(internet, python, go_http, monkeypatch):
    host = internet[0]
    names = "www.site.test", "git.test", "db.test", "api.site.test"
    commands = {name: text for name, text in clients(python, go_http).items() if name in names}
    known_to_squid = {name: RECORDS[name][0] for name in (*names, FORBIDDEN_NAME)}
    monkeypatch.setattr(internet, "records", {})
    internet.add_address(SQUID)
    (host.work / "password").write_text("secret\n")
    (host.work / "wrong").write_text("guess\n")

    def options(password_file):
        listed = "--egress-allow=*.site.test:80 git.test:22 db.test:5432"
        return [listed, f"--egress-proxy=http://ci@{SQUID}:3128", f"--egress-proxy-password-file={password_file}"]

    def refusals():
        return [row["rule"] for row in host.ask("flows")["flows"] if row["transport"] == "proxy"]

    with (
        squid.running(
            internet.outside.enter(),
            f"{SQUID}:3128",
            hosts=known_to_squid,
            passwords={"ci": "secret"},
            forbidden=["closed.site.test"],
        ) as proxy,
        internet.capture() as packets,
    ):
        succeeded, errors = reached(host, commands, options("password"))
        assert succeeded == list(commands), errors
        curl = {names[0]: commands[names[0]]}
        for password_file, server, status in (("password", "closed.site.test", 403), ("wrong", names[0], 407)):
            assert reached(host, curl, options(password_file), server)[0] == []
            assert f"answered {status}" in refusals()[-1]
        for server in (FORBIDDEN_NAME, FORBIDDEN_ADDRESS):
            assert reached(host, curl, options("password"), server)[0] == []
        assert destinations(packets()) == {RESOLVER, SQUID}
        wait_until(lambda: "CONNECT git.test:22 200 ci" in proxy.requests(), proxy.log)
        assert not any(FORBIDDEN_NAME in line or FORBIDDEN_ADDRESS in line for line in proxy.requests())
