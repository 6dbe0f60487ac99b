"""Builds a bare Debian system in memory, and runs commands in it."""

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from . import settings

CHECKOUT = Path(__file__).resolve().parents[2]
#: What it takes to clone the project and to type its first command. The tests' programs run on python3.
PACKAGES = ("git", "make", "python3", "ca-certificates")

_FOLDER = CHECKOUT / "build/bare"
_USER_PATH = "/usr/local/bin:/usr/bin:/bin"
_ROOT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_GIT = ("git", "-c", "safe.directory=*", "-c", "advice.detachedHead=false")


class BareSystem:
    """A system whose files vanish with this process's mount namespace. Raises OSError or CalledProcessError."""

    def __init__(self, release: str, packages: Sequence[str], user: str) -> None:
        self._root = _FOLDER / "mounted"
        self._user = user
        base = _FOLDER / release
        _output(CHECKOUT / "tools/debian-packages.sh", "--required", "debootstrap", "git")
        _output(CHECKOUT / "tools/debian-root.sh", base, release)
        self._root.mkdir(exist_ok=True)
        _output("mount", "--types=tmpfs", "--options=mode=755", "bare", self._root)
        _output("cp", "--archive", f"{base}/.", self._root)
        self._variables = self._copy_settings()
        self._set_up("apt-get", "update")
        self._set_up("apt-get", "install", "--yes", "--no-install-recommends", *PACKAGES, *packages)
        shutil.rmtree(self._root / "var/lib/apt/lists")  # a new container has none either
        self._lend_python()
        if user != "root":
            self._set_up("useradd", "--create-home", user)
        self._clone = f"{_home(user)}/appswitch"
        self._clone_outside = Path(f"{self._root}{self._clone}")
        copy_checkout(CHECKOUT, self._clone_outside)
        self._set_up("chown", "--recursive", f"{user}:", self._clone)

    def run(self, script: str) -> int:
        """Run shell commands in the clone, and return their exit status. No process outlives them."""
        command = self._enter(self._user, self._clone, "bash", "-c", script)
        return subprocess.call(command, env=self._variables)

    def save_reports(self) -> None:
        """Copy the lists of flaky tests, and of those that did not run, into the real checkout."""
        for pattern in ("build/flaky-*.txt", "build/not-run-*.txt"):
            for report in self._clone_outside.glob(pattern):
                shutil.copyfile(report, CHECKOUT / "build" / report.name)

    def _copy_settings(self) -> dict[str, str]:
        """Let the system reach this machine's package sources, and return its environment."""
        listing = subprocess.run([sys.executable, "-m", "pip", "config", "list"], capture_output=True, text=True)
        pip = settings.pip_settings(listing.stdout)
        bundles = {pip.get("cert", ""), os.environ.get("SSL_CERT_FILE", ""), "/etc/ssl/certs/ca-certificates.crt"}
        files = {
            settings.CERTIFICATES: "\n".join(Path(path).read_text() for path in bundles if os.path.isfile(path)),
            "/etc/apt/apt.conf": settings.apt_configuration(_output("apt-config", "dump")),
            "/etc/hosts": Path("/etc/hosts").read_text(),
            "/etc/resolv.conf": Path("/etc/resolv.conf").read_text(),
        }
        for name, text in files.items():
            path = Path(f"{self._root}{name}")
            path.parent.mkdir(exist_ok=True)
            path.unlink(missing_ok=True)  # a link would lead to this machine's file
            path.write_text(text)
        return settings.environment(os.environ, pip) | {"PATH": _ROOT_PATH}

    def _lend_python(self) -> None:
        """Give the system this process's interpreter, because Debian's own is too old for AppSwitch."""
        prefix, name = Path(sys.base_prefix).resolve(), f"python{sysconfig.get_python_version()}"
        if prefix == Path("/usr"):
            raise OSError("it cannot borrow the distribution's Python: name another with PYTHON=/path/to/python3")
        (self._root / "usr/local/bin" / name).symlink_to(prefix / "bin" / name)
        _output("mount", "--bind", "--options=ro,X-mount.mkdir", prefix, f"{self._root}{prefix}")

    def _set_up(self, *command: str) -> None:
        _output(*self._enter("root", "/", *command), env=self._variables | {"DEBIAN_FRONTEND": "noninteractive"})

    def _enter(self, user: str, folder: str, *command: str) -> list[str]:
        path = _ROOT_PATH if user == "root" else _USER_PATH
        return [
            *("unshare", "--mount", "--ipc", "--uts", "--pid", "--kill-child"),
            *(str(Path(__file__).with_name("init.sh")), str(self._root)),
            *("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups"),
            *("env", f"--chdir={folder}", f"HOME={_home(user)}", f"USER={user}", f"PATH={path}"),
            *command,
        ]


def copy_checkout(source: Path, target: Path) -> None:
    """Clone a checkout with its uncommitted changes, but without the files that git ignores."""
    _output(*_GIT, "clone", "--no-checkout", "--no-hardlinks", source, target)
    names = _output(*_GIT, "-C", source, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in names.split("\0"):
        if (source / name).is_file() or (source / name).is_symlink():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source / name, target / name, follow_symlinks=False)
    _output(*_GIT, "-C", target, "reset")


def _home(user: str) -> str:
    return "/root" if user == "root" else f"/home/{user}"


def _output(*command: str | Path, env: dict[str, str] | None = None) -> str:
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=env)
