"""Debian systems in folders below build/, each run in namespaces of its own, without a way to any network."""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from appswitch.linux.isolation import control_groups
from support.offline import host_network
from support.program import wait_until
from support.switch import PATH

CHECKOUT = Path(__file__).parents[3]
DIST = CHECKOUT / "dist"
SOURCES = Path(__file__).with_name("src")
RELEASES = ("bookworm", "trixie")
INSTALL = "apt-get install -qy --no-install-recommends -o Dpkg::Options::=--force-unsafe-io"
_MASKED = ("timers.target", "systemd-binfmt.service", "systemd-sysctl.service")
#: The command that boots a provisioned system, without its services.
SYSTEMD = ("/lib/systemd/systemd", "--unit=basic.target", *(f"systemd.mask={name}" for name in _MASKED))
#: The programs that tests install on a bare system.
_PROGRAMS = "busybox curl python3"
_MORE = "systemd dbus libpam-systemd nginx-light postgresql curl rpm iproute2 nftables wireguard-tools wireguard-go"
_ENVIRONMENT = {"PATH": PATH, "LANG": "C.UTF-8", "HOME": "/root", "DEBIAN_FRONTEND": "noninteractive"}


def package(suffix: str) -> Path:
    found = list(DIST.glob(f"*.{suffix}"))
    assert len(found) == 1, "run `make check WHAT=packages`"
    return found[0]


class System:
    """A running one. It has the packages in /mnt."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def path(self, name: str) -> Path:
        return Path(f"/proc/{self.pid}/root{name}")

    def write(self, name: str, text: str) -> None:
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def __call__(self, script: str, status: int | None = 0) -> str:
        """What the script prints, errors too."""
        enter = '[ ! -d "$0" ] || echo 0 >"$0/cgroup.procs"; exec bash -ec "$1"'
        command = ["nsenter", "-a", "-t", str(self.pid), "sh", "-c", enter, "/sys/fs/cgroup/init.scope", script]
        with tempfile.TemporaryFile("a+") as out:
            done = subprocess.run(command, env=_ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
            out.seek(0)
            text = out.read().strip()
        assert status in (None, done.returncode), f"{script}: exit code {done.returncode}\n{text}"
        return text

    def until(self, script: str, wanted: str) -> None:
        wait_until(lambda: self(script, None) == wanted, lambda: f"{wanted!r}, not {self(script, None)!r}")


@contextlib.contextmanager
def running(root: Path, *init: str, keep: bool = False, changes: Path | None = None) -> Iterator[System]:
    """What the system writes is discarded, unless it may `keep` that in `root`, or in the folder `changes`."""
    here = control_groups.own()
    assert here is not None, "these tests need control groups of version 2"
    group = Path(tempfile.mkdtemp(prefix="as-test-", dir=here.mount + here.path))
    group.chmod(0o755)
    command = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', group, "unshare", "-muinpC", "--kill-child"]
    init = init or ("bash", "-c", "sleep infinity & wait")
    with tempfile.TemporaryDirectory() as empty:
        command += [SOURCES / "boot.sh", root, empty, "keep" if keep else changes or "discard", DIST, *init]
        with subprocess.Popen(command, env=_ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as outer:
            try:
                assert outer.stdout.readline() == b"booted\n"
                yield System(int(subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(outer.pid)])))
            finally:
                outer.send_signal(signal.SIGKILL)
                wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), lambda: "the system's end")
                for folder, _, _ in os.walk(group, topdown=False):
                    os.rmdir(folder)


def dependencies(deb: Path) -> str:
    depends = subprocess.check_output(["dpkg-deb", "-f", deb, "Depends"], text=True)
    return " ".join(one.split()[0] for one in depends.split(","))


def _download(root: Path, packages: str) -> None:
    for name in ("hosts", "resolv.conf"):
        shutil.copy(f"/etc/{name}", root / "etc")
    script = f"apt-get update -q && {INSTALL} --download-only {packages}"
    with host_network():
        subprocess.run(["chroot", root, "sh", "-c", script], env=os.environ | _ENVIRONMENT, check=True)
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")


def bootstrap(root: Path, release: str) -> None:
    """Install a minimal Debian there, unless it has one."""
    with host_network():
        subprocess.run([CHECKOUT / "tools/debian-root.sh", root, release], check=True)


@contextlib.contextmanager
def _locked(root: Path) -> Iterator[None]:
    """Let only one test process at a time prepare a system."""
    root.parent.mkdir(parents=True, exist_ok=True)
    with root.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def bare(release: str) -> Path:
    """As debootstrap makes it. What the deb and the tests need is only downloaded. It is kept for the next run."""
    root, packages = CHECKOUT / "build/roots" / release, f"{_PROGRAMS} {dependencies(package('deb'))}"
    note = root / "downloaded"
    with _locked(root):
        bootstrap(root, release)
        if not note.exists() or note.read_text() != packages:
            _download(root, packages)
            note.write_text(packages)
    return root


def provisioned(release: str, name: str = "more", services: str = _MORE) -> Path:
    """With systemd, services, a Python for programs, and what the deb depends on. It is kept for the next run."""
    root, packages = CHECKOUT / f"build/roots/{release}-{name}", f"{services} python3 {dependencies(package('deb'))}"
    note = root / "made"
    with _locked(root):
        if not note.exists() or note.read_text() != packages:
            if not root.exists():
                subprocess.run(["cp", "-a", bare(release), root], check=True)
            _download(root, packages)
            with running(root, keep=True) as system:
                system(f"{INSTALL} {packages}")
            note.write_text(packages)
    return root


@contextlib.contextmanager
def unnoticed(system: System) -> Iterator[None]:
    """A client of the service `web` must not notice what happens here."""
    system.write("/client.py", (SOURCES / "client.py").read_text())
    system("rm -f /run/enough; appswitch run --wait-for web:80 -- python3 /client.py >/run/client 2>&1 &")
    system.until("cat /run/client", "connected")
    try:
        yield
    finally:
        system("touch /run/enough")
    system.until("cat /run/client", "connected\nnoticed nothing")
