"""A developer's machine with an internet of its own, copies of src/site on it, and clients of their proxies."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from support import modes
from support.internet import Internet
from support.needs import need
from support.program import DEADLINE, wait_until
from support.sshd import write_script
from system.app.folders import Folder

SOURCES = Path(__file__).with_name("src")
#: Both are outside. Tests that confine a copy allow only the first.
ALLOWED, DENIED = "192.0.2.10", "192.0.2.11"


class Desktop:
    """`bin` is first on the PATH of `browse`."""

    def __init__(self, lab, python):
        self.lab, self.host, self.python = lab, lab[0], python
        self.user = self.host.mode.program_owner
        self.bin = self.host.base / "bin"
        self.bin.mkdir()
        self.temporary = self.host.work / "tmp"  # browsers leave their locks there
        self.temporary.mkdir()
        self.user.give(self.temporary)
        self.fake_browser = Path(shutil.copy(SOURCES / "fake_browser.py", self.host.base))
        self._folders = []
        self._servers = []

    def copy(self, name, ports=("127.0.0.1 8000",)):
        """Return a folder with the site, and a Procfile with a part for each address and port."""
        names = ["web", *(f"api{number}" for number in range(1, len(ports)))]
        procfile = "".join(f"{part}: {self.python} -S serve.py {at}\n" for part, at in zip(names, ports, strict=True))
        folder = Folder(self.host, self.python, name, procfile, "Procfile")
        shutil.copytree(SOURCES / "site", folder.path, dirs_exist_ok=True)
        self._folders.append(folder)
        return folder

    def serve(self, name, namespace, *arguments):
        """Run the site outside AppSwitch, in a folder of this name, which is returned."""
        folder = shutil.copytree(SOURCES / "site", self.host.base / name)
        argv = [*namespace.enter(), self.python, "-S", "serve.py", *map(str, arguments)]
        server = subprocess.Popen(argv, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self._servers.append(server)
        assert server.stdout.readline() == b"serving\n"
        return folder

    def serve_outside(self):
        """Serve allowed.example and denied.example at port 7001, and `machine` at the machine's localhost:7000."""
        for name, address in (("allowed", ALLOWED), ("denied", DENIED)):
            self.lab.add_address(address)
            self.lab.records |= {f"{name}.example": [address], f"*.{name}.example": [address]}
            self.serve(name, self.lab.outside, address, 7001)
        self.serve("machine", self.host.namespace, "127.0.0.1", 7000)

    def install_fake(self, name, comment=""):
        write_script(self.bin / name, f'# {comment}\nexec {self.python} -S {self.fake_browser} "$@"')

    def install_real(self, name, program, *options):
        write_script(self.bin / name, f'TMPDIR={self.temporary} exec {need(program)} {" ".join(options)} "$@"')

    def fake_started(self):
        """Return what the last fake browser has recorded."""
        return json.loads((self.host.work / "browser.json").read_text())

    def browse(self, folder, *words, browser="chromium", status=0, env=None):
        variables = {"PATH": f"{self.bin}:{self.host.environment()['PATH']}", "BROWSER": browser}
        return folder.app("browse", *words, status=status, env=variables | (env or {}))

    def browse_under_policy(self, folder, browser, path, policy, *words):
        """Start `browse` on a machine that has a file with this policy at `path` below /etc."""
        added = Path(tempfile.mkdtemp(dir=self.host.base))
        added.chmod(0o755)
        (added / path).parent.mkdir(parents=True)
        (added / path).write_text(json.dumps(policy))
        script = f'mount -t overlay overlay -o lowerdir={added}:/etc /etc && exec "$@"'
        become = ["setpriv", f"--reuid={self.user.uid}", f"--regid={self.user.gid}", "--clear-groups"]
        argv = ["sh", "-c", script, "sh", *become, str(self.host._command(self.user)), "app", "browse", *words]
        return self.host.start(argv, "browse", modes.MYSELF, {"BROWSER": str(self.bin / browser)}, cwd=folder.path)

    def proxy(self, folder, *words, env=None):
        """Start `browse --proxy-only`, and return the command and its port."""
        command = folder.start("browse", "--proxy-only", *words, env=env)
        return command, int(command.wait_output(r"socks5h://127\.0\.0\.1:(\d+)\n")[1])

    def connect(self, port, person=None, host=None):
        """Return a connection to the machine's localhost, from a socket of this person."""
        sock = (host or self.host).namespace.call(socket.socket)
        os.fchown(sock.fileno(), (person or self.user).uid, -1)
        sock.settimeout(DEADLINE)
        try:
            sock.connect(("127.0.0.1", port))
        except OSError:
            sock.close()
            raise
        return sock

    def tunnel(self, port, host, server_port):
        """Return a connection to a server through the proxy at this port."""
        sock = self.connect(port)
        sock.sendall(socks_request(host, server_port))
        with sock.makefile("rb") as stream:
            assert stream.read(12)[:4] == b"\5\0\5\0"
        return sock

    def get(self, port, url, *options, person=None, host=None):
        """Return what curl gets through the proxy at this port, or "nothing"."""
        argv = [need("curl"), "-sg", "--proxy", f"socks5h://127.0.0.1:{port}", "--noproxy", "", *options, url]
        curl = (host or self.host).start(argv, "curl", person or self.user)
        return "nothing" if curl.wait() else curl.output()

    def processes(self, *words):
        """Return the pids on the machine whose name or command line has any of these words."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                text = (process / "comm").read_bytes() + (process / "cmdline").read_bytes()
                if (process / "ns/net").samefile(self.host.namespace.path) and any(w.encode() in text for w in words):
                    found.append(int(process.name))
        return found

    def dialers(self):
        """Return the pids of the dialers that the switch knows."""
        return [row["pid"] for row in self.host.ask("ps") if row["part"] == "app-run"]

    def close_browsers(self, number=signal.SIGKILL):
        """Signal the first process of each browser, and with SIGKILL all the others too. Wait until they are gone."""
        words = ("--user-data-dir=", "--profile", "firefox-esr", "-contentproc", "crashpad", "crashhelper")

        def are_gone():
            for pid in (pids := self.processes(*words)):
                with contextlib.suppress(ProcessLookupError):
                    if number == signal.SIGKILL or (pid not in signalled and os.getsid(pid) == pid):
                        signalled.add(pid)
                        os.kill(pid, number)
            return not pids

        signalled = set()
        wait_until(are_gone, lambda: f"the end of {self.processes(*words)}")

    def reset(self):
        self.close_browsers()
        if not self.host.is_up():  # a test has failed while it was down
            self.host.up("--workers", "1")
        while self._folders:
            folder = self._folders.pop()
            folder.close()
            shutil.rmtree(folder.path, ignore_errors=True)
        for log in self.host.work.glob(".local/state/appswitch/browsers/*/proxy.log"):
            assert log.read_text() == ""
        for path in (*self.bin.iterdir(), *self.host.work.glob("browser.json")):
            path.unlink()
        for name in (".local/state/appswitch/browsers", "snap", ".var"):
            shutil.rmtree(self.host.work / name, ignore_errors=True)

    def close(self):
        for server in self._servers:
            server.kill()
            server.communicate()


def _desktop(appswitch_command, python, mode):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with contextlib.closing(Internet(appswitch_command, mode=mode)) as lab:
        lab[0].up("--workers", "1")
        with contextlib.closing(Desktop(lab, python)) as made:
            made.serve_outside()
            yield made


@pytest.fixture(scope="module")
def own_desktop(appswitch_command, python):
    yield from _desktop(appswitch_command, python, modes.MODES[1])


@pytest.fixture(scope="module")
def roots_desktop(appswitch_command, python):
    yield from _desktop(appswitch_command, python, modes.MODES[2])


@pytest.fixture
def desktop(request):
    """An ordinary user's, with that user's own switch unless the test's parameter names `roots_desktop`."""
    made = request.getfixturevalue(getattr(request, "param", "own_desktop"))
    yield made
    made.reset()


def socks_request(host, port):
    """Return a client's greeting and its request."""
    return b"\5\1\0" + b"\5\1\0\3" + bytes([len(host)]) + host.encode() + port.to_bytes(2)


def seen(folder):
    """Return the names of the requests for /seen that the servers in this folder have got."""
    return (folder / "seen").read_text().split()


def result(folder, name):
    """Wait for what a page has posted to the server in this folder, and remove it."""
    path = folder / f"{name}.json"
    wait_until(path.exists, lambda: f"the page to post {path}")
    found = json.loads(path.read_text())
    path.unlink()
    return found
