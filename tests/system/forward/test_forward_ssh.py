"""`appswitch forward --via` beside the user's own ssh: masters, jump hosts, refusals, prompts and lost links."""

import os
import select
import shlex
import signal
import socket
import subprocess
import time
from contextlib import suppress

import pytest

from appswitch.features.forward.tunnel import PING_INTERVAL
from appswitch.linux.process import procfs
from support.modes import MYSELF, ORDINARY
from support.needs import need
from support.program import wait_until
from support.sshd import SshServer, write_script
from system.forward.machine import connect, listen

pytestmark = pytest.mark.slow

_CONFIG = """\
{extra}
Host *
{address}
User guest
IdentityFile {folder}/id
UserKnownHostsFile {folder}/known-hosts
StrictHostKeyChecking accept-new
LogLevel QUIET
ControlMaster auto
ControlPath {folder}/master-%n
"""
_ROUTES = {
    "direct": "",
    "jump": "Host staging\nProxyJump bastion",
    "two-jumps": "Host staging\nProxyJump bastion,guest@inner:22",
    "command": "Host staging\nProxyCommand ssh -W %h:%p bastion",
}
#: Settings with which the proxy is replaced, although that is not simple.
_REPLACED = {
    "user-token": "Host staging\nProxyJump %r@bastion",
    "name-token": "Host staging\nProxyJump %n-gate\nHost staging-gate\nPort 22\nHost %n-gate\nPort 1",
    "host-token": "Host staging\nProxyJump %r@%h:22",
    "tokens-in-two-jumps": "Host staging\nProxyJump %r@bastion,%r@inner",
    "url": "Host staging\nProxyJump ssh://guest@bastion:22",
    "nested": "Host staging\nProxyJump inner\nHost inner\nProxyJump %r@bastion",
    "fdpass": "Host staging\nProxyJump bastion\nProxyUseFdpass yes",
    "percent-in-control-path": "ControlPath {folder}/master-%%z-%n\nHost staging\nProxyJump bastion",
}
# `staging` is usable only by its full name.
_CANONICAL = """\
CanonicalizeHostname yes
CanonicalDomains corp.test
Host staging.corp.test
{proxy}
Match final host staging
Port 1
Host bastion
HostName {{address}}
"""
#: Settings with which the proxy must stay, and the reason in the warning.
_KEPT = {
    "canonical-jump": (_CANONICAL.format(proxy="ProxyJump bastion"), "would change other settings"),
    "canonical-command": (_CANONICAL.format(proxy="ProxyCommand ssh -W %h:%p bastion"), "would change other settings"),
    "six-jumps": ("Host staging\nProxyJump a,b,c,d,e,bastion", "more than 5 jump hosts"),
    "shell": ("Host staging\nProxyJump ${{JUMP_USER-guest}}@bastion", "your shell"),
}
#: crypt(3) of "secret".
_PASSWORD_HASH = "$5$test$WWrwa4obi8ax3SJ0b/3aylCurOaJAsIBh2K09KObHWA"


class Account:
    """The user's side of ssh on the laptop: a usual configuration, and a key with a certificate."""

    def __init__(self, server, laptop):
        self.server = server
        self.laptop = laptop
        self.folder = server.folder
        self.sessions = []
        #: The sessions' commands on the server, which outlive a dead connection.
        self.remote_pidfds = []
        for name in ("id", "authority"):
            self._keygen("-t", "ed25519", "-N", "", "-f", name)
        ORDINARY.give(self.folder / "id")
        with (self.folder / "key.pub").open("a") as authorized:
            authorized.write(f"cert-authority {(self.folder / 'authority.pub').read_text()}")

    def _keygen(self, *words):
        subprocess.run([f"{need('ssh')}-keygen", "-q", *words], cwd=self.folder, check=True)

    def configure(self, extra="", *, has_address=True):
        """Write the configuration. With `has_address`, every host's name stands for the server."""
        address = f"HostName {self.server.host.address}" if has_address else ""
        text = _CONFIG.format(extra=extra, folder=self.folder, address=address)
        (self.folder / "ssh.conf").write_text(text)

    def certify(self, validity="-1h:+1h"):
        self._keygen("-s", "authority", "-I", "test", "-n", "guest", "-V", validity, "id.pub")
        ORDINARY.give(self.folder / "id-cert.pub")

    def expire(self):
        self.certify("-2h:-1h")

    def start(self, *argv):
        """Start a program of the user that has no terminal, and ends with the test."""
        command = self.server.with_account(list(map(str, argv)), ORDINARY)
        program = self.laptop.start(command, "program", MYSELF, process_group=None, start_new_session=True)
        self.sessions.append(program)
        return program

    def askpass(self, line):
        """Return the words that make a command use this line of shell as its askpass program."""
        write_script(self.folder / "askpass", line)
        return "env", f"SSH_ASKPASS={self.folder}/askpass", "SSH_ASKPASS_REQUIRE=force"

    def open_session(self, host="staging"):
        argv = self.server.with_account(["ssh", host, "echo pid=$$; exec /bin/cat"], ORDINARY)
        session = self.laptop.start(argv, "session", MYSELF, stdin=subprocess.PIPE)
        self.sessions.append(session)
        self.remote_pidfds.append(os.pidfd_open(int(session.wait_output(r"pid=(\d+)\n")[1])))
        check_session(session, "opened")
        return session

    @property
    def masters(self):
        return sorted(path.name for path in self.folder.glob("master-*"))

    @property
    def refusals(self):
        return self.server.process.errors().count("Certificate invalid: expired")

    def end_far_ends(self):
        for row in self.server.host.ask("ps"):
            if row["command"][:2] == ["appswitch", "forward"]:
                with suppress(ProcessLookupError):
                    os.kill(row["pid"], signal.SIGKILL)


def extended(*values):
    return pytest.param(*values, marks=pytest.mark.extended)


def check_session(session, word):
    session.stdin.write(f"{word}\n".encode())
    session.stdin.flush()
    session.wait_output(word)


@pytest.fixture(scope="module")
def shared_account(internet, appswitch_command):
    ssh = SshServer(internet[0], appswitch_command(ORDINARY))
    yield Account(ssh, internet[1])
    ssh.stop()


@pytest.fixture
def account(shared_account, internet):
    shared_account.configure()
    shared_account.certify()
    saved = {name: (shared_account.folder / name).read_text() for name in ("passwd", "shell")}
    yield shared_account
    for name, text in saved.items():
        (shared_account.folder / name).write_text(text)
    internet[0].namespace.pass_all()
    while shared_account.sessions:
        shared_account.sessions.pop().stop()
    while shared_account.remote_pidfds:
        pidfd = shared_account.remote_pidfds.pop()
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(pidfd, signal.SIGKILL)
        os.close(pidfd)
    for master in shared_account.folder.glob("master-*"):
        master.unlink()
    wait_until(lambda: not internet[0].ask("ps") or shared_account.end_far_ends(), lambda: "the far ends to exit")


@pytest.fixture
def server(internet):
    """A listener at localhost:7000 of the other host."""
    with listen(internet[0].namespace, "127.0.0.1", 7000) as listener:
        yield listener


@pytest.fixture
def start(account, server, forward):
    """Starts a forwarder from the laptop's port 7000 to the server."""
    return lambda: forward(account.laptop, "localhost:7000", "--via=staging", ssh=account.server)


def check_forwarding(laptop, server):
    """Check that a new client is the next to reach the server, and that its half-close does too."""
    with connect(laptop, 7000) as client:
        client.sendall(b"new")
        with server.accept()[0] as accepted, accepted.makefile("rb") as file:
            assert file.read(3) == b"new"
            client.shutdown(socket.SHUT_WR)
            assert file.read() == b""
            accepted.sendall(b"ok")
            assert client.recv(2) == b"ok"


@pytest.mark.parametrize("route", ["jump", *map(extended, ["direct", "two-jumps", "command"])])
def test_it_never_becomes_a_master(account, server, start, route):
    account.configure(_ROUTES[route])
    program = start()
    check_forwarding(account.laptop, server)
    assert account.masters == []
    session = account.open_session("staging" if route == "direct" else "bastion")
    assert program.terminate() == 0
    check_session(session, "afterwards")


@pytest.mark.parametrize("route", ["user-token", *map(extended, list(_REPLACED)[1:])])
def test_tokens_and_other_settings_work_beside_a_replaced_proxy(account, server, start, route):
    account.configure(_REPLACED[route].format(folder=account.folder))
    program = start()
    check_forwarding(account.laptop, server)
    assert account.masters == []
    assert "warning" not in program.errors()


@pytest.mark.parametrize("route", ["canonical-jump", *map(extended, list(_KEPT)[1:])])
def test_a_proxy_that_cannot_be_replaced_stays_with_a_warning(account, server, start, route):
    settings, reason = _KEPT[route]
    address = account.server.host.address
    for host in (account.laptop, account.server.host):
        host.hosts_file.write_text(f"127.0.0.1 localhost\n{address} staging.corp.test staging.corp.test.\n")
    account.configure(settings.format(address=address), has_address="Canonical" not in settings)
    before = account.server.logins
    program = start()
    check_forwarding(account.laptop, server)
    assert program.errors().count(reason) == program.errors().count("may become a ControlMaster") == 1
    assert account.server.logins > before + 1
    assert not [name for name in account.masters if "staging" in name]
    assert len(account.masters) == 1, "only the first jump host's ssh becomes a master"


def test_a_first_login_that_fails_is_repeated_once_with_the_users_own_proxy(account, server, start, forward):
    script = account.folder / "old/ssh"
    script.parent.mkdir(exist_ok=True)
    write_script(script, 'case $1 in -o*) exit 64;; esac; exec ssh "$@"')  # a wrapper that takes no options
    account.configure(f"Host staging\nProxyCommand {script} -W %h:%p bastion")
    program = start()
    account.end_far_ends()
    program.wait_output("is lost")
    check_forwarding(account.laptop, server)
    assert program.errors().count("the login has failed with the replacement") == 1
    assert "master-staging" not in account.masters
    assert program.terminate() == 0

    account.configure("Host staging\nProxyJump other\nHost other\nBatchMode yes")
    account.expire()
    before = account.refusals
    program = forward(account.laptop, "localhost:7000", "--via=staging", ssh=account.server, fails=True)
    assert "make `ssh staging` work first" in program.errors()
    assert account.refusals == before + 2


@pytest.mark.extended
@pytest.mark.parametrize(("route", "master", "logins"), [("direct", "staging", 0), ("jump", "bastion", 1)])
def test_it_uses_an_existing_master(account, server, start, route, master, logins):
    account.configure(_ROUTES[route])
    session = account.open_session(master)
    before = account.server.logins
    program = start()
    check_forwarding(account.laptop, server)
    assert account.server.logins == before + logins
    assert program.terminate() == 0
    check_session(session, "afterwards")


@pytest.mark.parametrize("route", ["direct", extended("jump")])
def test_a_refused_login_is_repeated_only_after_a_renewal(account, server, start, route):
    account.configure(_ROUTES[route])
    program = start()
    before = account.refusals
    account.expire()
    account.end_far_ends()
    program.wait_output("was refused.*make `ssh staging` work")
    with connect(account.laptop, 7000) as client:
        assert not select.select([client], [], [], 2)[0], "it waits, and causes no login"
        account.certify()
        server.accept()[0].close()
    assert "Failed password" not in account.server.process.errors()
    assert account.refusals == before + 1


@pytest.mark.extended
@pytest.mark.parametrize("cause", ["unconfirmed", extended("removed")])
def test_it_resumes_when_the_agent_signs_again(account, server, start, cause):
    path, away = account.folder / f"agent-{cause}", account.folder / f"away-{cause}"
    account.start(*account.askpass(f"test ! -e {away}"), "ssh-agent", "-D", "-a", path).wait_output("Agent pid")
    wait_until(path.exists, lambda: "the agent's socket")

    def ssh_add(*words):
        assert account.start("env", f"SSH_AUTH_SOCK={path}", "ssh-add", *words).wait() == 0

    ssh_add("-c", account.folder / "key")
    account.configure(f"IdentityAgent {path}")
    account.expire()  # only the agent's key is left
    program = start()
    away.touch()
    if cause == "removed":
        ssh_add("-D")
    account.end_far_ends()
    program.wait_output("the login to staging")
    away.unlink()
    if cause == "removed":
        ssh_add(account.folder / "key")
    check_forwarding(account.laptop, server)


@pytest.mark.parametrize("route", ["jump", *map(extended, ["direct", "two-jumps", "command"])])
def test_an_unanswered_prompt_ends_with_its_login(account, appswitch_command, route):
    account.configure(f"PubkeyAuthentication no\n{_ROUTES[route]}")
    askpass = account.askpass('echo "asking $$ $PPID." >&2; exec sleep 600')
    program = account.start(*askpass, appswitch_command(ORDINARY), "forward", "localhost:7000", "--via=staging")
    pids = list(map(int, program.wait_output(r"asking (\d+) (\d+)\.").groups()))
    os.kill(program.pid, signal.SIGTERM)
    wait_until(lambda: all(map(procfs.is_zombie_or_gone, pids)), lambda: "the askpass program and its ssh to exit")


@pytest.mark.parametrize("size", [extended(10), 1 << 20])
def test_a_client_that_gives_up_while_the_link_is_down_is_dropped(account, server, start, size):
    program = start()
    account.server.host.namespace.drop("tcp dport 22", verdict="reject with tcp reset")
    account.end_far_ends()
    program.wait_output("is lost")
    with connect(account.laptop, 7000) as client:
        client.sendall(bytes(size))
    program.wait_output("dropped a client that had closed")
    account.server.host.namespace.pass_all()
    check_forwarding(account.laptop, server)


@pytest.mark.extended
@pytest.mark.parametrize("shell", ["fish", "tcsh"])
def test_other_login_shells_work_at_both_ends(account, server, start, shell):
    account.configure(_ROUTES["two-jumps"])
    write_script(account.folder / "shell", f'PATH=/usr/bin:/bin exec {need(shell)} "$@"')
    wrapper = account.folder / "bin/ssh"
    saved = wrapper.read_text()
    wrapper.write_text(saved.replace("exec ", f"SHELL={need(shell)} exec "))  # ssh runs a ProxyCommand with it
    try:
        start()
        check_forwarding(account.laptop, server)
    finally:
        wrapper.write_text(saved)


@pytest.mark.extended
def test_a_password_is_asked_on_the_terminal_at_each_login(account, server, appswitch_command):
    passwd = account.folder / "passwd"
    passwd.write_text(passwd.read_text().replace("guest:*:", f"guest:{_PASSWORD_HASH}:"))
    account.configure("PubkeyAuthentication no\nNumberOfPasswordPrompts 1")
    argv = [str(appswitch_command(ORDINARY)), "forward", "localhost:7000", "--via=staging"]
    command = shlex.join(account.server.with_account(argv, ORDINARY))
    program = account.laptop.start(["script", "-qfec", command, "/dev/null"], "terminal", MYSELF, stdin=subprocess.PIPE)
    account.sessions.append(program)

    def answer(number, password):
        wait_until(lambda: program.output().count("password:") == number, lambda: f"a prompt from {program}")
        program.stdin.write(password)
        program.stdin.flush()

    answer(1, b"secret\n")
    program.wait_output(" -> ")
    account.end_far_ends()
    answer(2, b"secret\n")
    check_forwarding(account.laptop, server)
    account.end_far_ends()
    answer(3, b"wrong\n")
    program.wait_output("(?s)Permission denied.*was refused")
    assert "secret" not in program.output()


def port_of_the_only_login(account):
    [line] = account.laptop.namespace.do("ss", "-Htn", "state", "established", "dport", "=", ":22").splitlines()
    return line.split()[2].rpartition(":")[2]


@pytest.mark.extended
@pytest.mark.parametrize(("route", "master"), [("direct", "staging"), ("jump", "bastion")])
def test_it_does_not_return_to_a_dead_master(account, server, start, route, master):
    account.configure(_ROUTES[route])
    account.open_session(master)
    program = start()
    account.server.host.namespace.drop(f"tcp sport {port_of_the_only_login(account)}")
    program.wait_output("is lost")
    check_forwarding(account.laptop, server)


@pytest.mark.extended
@pytest.mark.timeout(300)
def test_it_survives_a_lost_link_an_expired_key_and_its_renewal_beside_another_session(account, server, start):
    program = start()
    session = account.open_session()
    check_forwarding(account.laptop, server)
    before = account.refusals

    account.expire()
    account.server.host.namespace.drop("tcp dport 22")
    program.wait_output("is lost")
    with connect(account.laptop, 7000) as client:
        client.sendall(b"abandoned")
    program.wait_output("dropped a client")

    account.server.host.namespace.pass_all()
    program.wait_output("was refused")
    check_session(session, "after the loss")
    with connect(account.laptop, 7000) as client:
        client.sendall(b"waiting")
        assert not select.select([client], [], [], 15)[0]
        account.certify()
        with server.accept()[0] as accepted:
            assert accepted.recv(99) == b"waiting"
    check_forwarding(account.laptop, server)
    assert account.refusals == before + 1

    assert program.terminate() == 0
    check_session(session, "after the stop")


@pytest.mark.extended
def test_clients_wait_while_the_link_is_silent_for_a_short_time(account, server, start):
    program = start()
    account.server.host.namespace.drop("tcp dport 22")
    account.laptop.namespace.drop("tcp sport 22")
    try:
        time.sleep(2 * PING_INTERVAL)  # the silence itself is the input
        with connect(account.laptop, 7000) as client:
            client.sendall(b"abandoned")
        program.wait_output("dropped a client")
    finally:
        account.laptop.namespace.pass_all()
    account.server.host.namespace.pass_all()
    check_forwarding(account.laptop, server)
    assert "is lost" not in program.errors()
