"""Programs from Debian's packages that tests run: present, left out openly by `make test`, or an error."""

import functools
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from appswitch.linux.host import probe
from appswitch.linux.isolation import landlock, namespace_calls

from . import builds

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

#: The Debian package of each program.
PACKAGES = {
    "dbus-daemon": "dbus-daemon",
    "nginx": "nginx-light",
    "redis-server": "redis-server",
    "redis-cli": "redis-tools",
    "redis-benchmark": "redis-tools",
    "iperf": "iperf",
    "iperf3": "iperf3",
    "wrk": "wrk",
    "busybox": "busybox-static",
    "go": "golang-go",
    "dig": "bind9-dnsutils",
    "dnsmasq": "dnsmasq-base",
    "tcpdump": "tcpdump",
    "nmap": "nmap",
    "node": "nodejs",
    "npm": "npm",
    "git": "git",
    "git-lfs": "git-lfs",
    "pip3": "python3-pip",
    "bwrap": "bubblewrap",
    "systemd-analyze": "systemd",
    "curl": "curl",
    "ip": "iproute2",
    "ping": "iputils-ping",
    "tc": "iproute2",
    "ps": "procps",
    "top": "procps",
    "pgrep": "procps",
    "pkill": "procps",
    "sysctl": "procps",
    "dockerd": "docker.io",
    "docker-compose": "docker-compose",
    "podman": "podman",
    "newuidmap": "uidmap",
    "crun": "crun",
    "/usr/lib/cni/bridge": "containernetworking-plugins",
    "nft": "nftables",
    "iptables": "iptables",
    "openvpn": "openvpn",
    "wg": "wireguard-tools",
    "wireguard-go": "wireguard-go",
    "ss": "iproute2",
    "gcc": "gcc",
    "cc": "gcc",
    "musl-gcc": "musl-tools",
    "strace": "strace",
    "lsof": "lsof",
    "fuser": "psmisc",
    "gdb": "gdb",
    "dlv": "delve",
    "tmux": "tmux",
    "ruby": "ruby",
    "php": "php-cli",
    "java": "default-jdk-headless",
    "perl": "perl",
    "haproxy": "haproxy",
    "memcached": "memcached",
    "sshd": "openssh-server",
    "ssh": "openssh-client",
    "caddy": "caddy",
    "squid": "squid",
    "vsftpd": "vsftpd",
    "stunnel4": "stunnel4",
    "ldapwhoami": "ldap-utils",
    "serf": "serf",
    "pg_ctlcluster": "postgresql",
    "psql": "postgresql",
    "chromium": "chromium",
    "chromedriver": "chromium-driver",
    "firefox-esr": "firefox-esr",
    "certutil": "libnss3-tools",
    "openssl": "openssl",
    "promtool": "prometheus",
    "prometheus": "prometheus",
    "nats-server": "nats-server",
    "pgbouncer": "pgbouncer",
    "rq": "python3-rq",
    "gunicorn": "gunicorn",
    "zsh": "zsh",
    "fish": "fish",
    "tcsh": "tcsh",
    "groff": "groff-base",
}

#: Programs that every system has on which `make test` starts: those of Debian's required packages, make and Python.
_ALWAYS_PRESENT = re.compile(
    "sh|bash|dash|awk|sed|grep|find|tar|getent|hostname|make|appswitch|python[0-9.t]*"
    "|cat|cp|df|echo|env|false|head|id|ls|mkdir|nice|nohup|printenv|printf|pwd|readlink|rm|sleep|stat|tail|test|timeout"
    "|touch|true|tty|uname|yes"
    "|chroot|flock|mount|nsenter|prlimit|script|setarch|setpriv|setsid|taskset|umount|unshare"
)
_INSTALLER = Path(__file__).parents[2] / "tools/debian-packages.sh"
#: The packages that `make test` installs.
_QUICK_PACKAGES = re.findall(r"(?m)^for_quick_tests=\((.*)\)", _INSTALLER.read_text())[0].split()
#: Whether the running test belongs to `make test`.
quick_only = False

#: The commit of the previous release, from which today's code takes over, and with which it shares a cluster.
RELEASED_COMMIT = "d2dfb55b"
NO_RELEASED = f"the released version (this copy's history lacks {RELEASED_COMMIT})"


def left_out() -> set[str]:
    """What `make test` could not install, or the history does not have: tests that need it are left out."""
    return set(os.environ.get("APPSWITCH_LEFT_OUT", "").split()) | (set() if _has_released() else {NO_RELEASED})


def released(place: Path) -> None:
    """Put src/ of the previous release there; skips the test when this copy of the repository does not have it."""
    if not _has_released():
        pytest.skip(f"there is not {NO_RELEASED}")

    def build(folder: Path) -> None:
        extract(folder, "src")
        # The ordinary user cannot write what Python compiles.
        subprocess.run([sys.executable, "-m", "compileall", "-q", folder], check=True)

    shutil.copytree(builds.cached(f"{RELEASED_COMMIT}-{sys.implementation.cache_tag}", build), place)


def require_released() -> None:
    """Exit with an error if this copy of the repository lacks the previous release."""
    if not _has_released():
        sys.exit("This clone lacks the released commit, so upgrades cannot be tested: run `git fetch --unshallow`.")


def extract(place: Path, *paths: str) -> None:
    """Put these files and folders of the previous release there."""
    archive = subprocess.run([*_GIT, "archive", RELEASED_COMMIT, *paths], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", place], input=archive.stdout, check=True)


# Whoever owns the copy: nothing of its configuration is of use to us.
_GIT = ("git", "-c", "safe.directory=*", "-C", str(Path(__file__).parents[2]))


@functools.cache
def _has_released() -> bool:
    if shutil.which("git") is None:
        return False
    return subprocess.run([*_GIT, "cat-file", "-e", f"{RELEASED_COMMIT}^{{tree}}"], capture_output=True).returncode == 0


def check_tier(program: str) -> None:
    """Fail a quick test that needs a program which `make test` does not install, even if this machine has it."""
    if quick_only and not _ALWAYS_PRESENT.fullmatch(program) and PACKAGES.get(program) not in _QUICK_PACKAGES:
        advice = "" if program in PACKAGES else ", or list the program in tests/support/needs.py"
        pytest.fail(f"`make test` does not install {program}: mark this test as slow{advice}", pytrace=False)


def find(program: str) -> str | None:
    """The program's path; None when `make test` could not install its package and said so.

    Any other absence fails the test: a missing package must not look like a passed test.
    """
    check_tier(program)
    path = shutil.which(program, path=PATH)
    if path is not None:
        return path
    package = PACKAGES.get(program, program)
    if package in left_out():
        return None
    pytest.fail(
        f"{program} is not installed: run `make packages-for-tests`, or apt-get install {package}", pytrace=False
    )


def need(program: str) -> str:
    """The program's path; skips the test when `make test` could not install its package and said so."""
    path = find(program)
    if path is None:
        pytest.skip(f"{PACKAGES[program]} could not be installed")
    return path


def static_busybox() -> str:
    """Return the path of a BusyBox that runs without libraries, as in an image. Skips or fails as `need` does."""
    path = need("busybox")
    libraries = subprocess.run(["ldd", path], env={"PATH": PATH}, capture_output=True, text=True)
    if not re.search("not a dynamic executable|statically linked", libraries.stdout + libraries.stderr):
        problem = f"{path} is linked dynamically, so it cannot run in an image"
        if "busybox-static" in left_out():
            pytest.skip(f"{problem}, and busybox-static could not be installed")
        pytest.fail(f"{problem}: run `make packages-for-tests`, or apt-get install busybox-static", pytrace=False)
    return path


def build_go(source: str, target: Path, cache: Path) -> None:
    """Build one Go file without cgo, so that it is static and has Go's own resolver; `cache` holds what is built."""
    environment = {
        "PATH": PATH,
        "HOME": str(cache),
        "GOCACHE": str(cache),
        "CGO_ENABLED": "0",
        "GO111MODULE": "off",
        "GOTOOLCHAIN": "local",
    }
    command = [need("go"), "build", "-o", str(target), source]
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    target.chmod(0o755)


def compile_c(source: str, target: str, *flags: str) -> None:
    """Compile one C file; a compiler error fails the test with the compiler's words."""
    command = [need("gcc"), "-O1", "-Wall", "-o", target, source, "-pthread", *flags]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, f"{' '.join(command)}\n{result.stderr}"


def allow_lists() -> None:
    """Skip the test if the kernel cannot enforce an allow list."""
    if landlock.abi() < landlock.NETWORK_ABI:
        pytest.skip("allow lists need Landlock for TCP (Linux 6.7)")


def sandboxes() -> None:
    """Skip the test if a sandbox cannot be built, as under Docker's seccomp profile."""
    allow_lists()
    if refused := probe.refused_namespace_calls():
        pytest.skip(f"a sandbox cannot be built: {namespace_calls.advice(refused)}")


def writable_sysctls() -> None:
    """Skip the test if /proc/sys is read-only, as it is in a container."""
    if os.statvfs("/proc/sys").f_flag & os.ST_RDONLY:
        pytest.skip("/proc/sys is read-only; for Docker, add `--security-opt systempaths=unconfined`")


def kernel_has_tcx() -> bool:
    """UDP offload needs it. Judged by the version, so that a fault in our own probe cannot skip the tests."""
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 6)
