"""Runs commands in the logins of a running machine, through SSH."""

import shlex
import subprocess
from pathlib import Path

from support.program import wait_until

#: Both ordinary users may use sudo. The first has the deb's command, and the second has installed the wheel by pipx.
DEB_USER, PIPX_USER = "ann", "bob"
DEB_PYTHON = "/usr/libexec/appswitch/bin/python3"
USERS = ("root", DEB_USER, PIPX_USER)
#: If this variable is set, it has the folder of a machine that is already running.
RUNNING = "DISTRO_MACHINE"
#: The seconds that a boot or a command may take on a busy host.
TIMEOUT = 1200

_SSH_FAILED = 255
_BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


class Machine:
    """The machine whose key, sockets and logs are in `folder`. A user's first command logs in, until `log_out`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __call__(self, script: str, status: int | None = 0, *, user: str = "root", stdin: bytes = b"") -> str:
        """Run a script with `bash -e`, check its exit status unless `status` is None, and return output and errors.

        A process that stays in the background must redirect its output, or this call waits for it.
        """
        done = _run(self.command(script, user), stdin)
        text = done.stdout.decode(errors="replace").strip()
        assert status in (None, done.returncode), f"{user}: {script}: exit code {done.returncode}\n{text}"
        return text

    def until(self, script: str, wanted: str, *, user: str = "root") -> None:
        """Repeat a script until it prints exactly `wanted`."""

        def output() -> str:
            return self(script, None, user=user)

        wait_until(lambda: output() == wanted, lambda: f"{wanted!r} from {script}, not {output()!r}", TIMEOUT / 4)

    def write(self, name: str, content: str | bytes, *, user: str = "root", mode: int = 0o644) -> None:
        """Create a file, and the folders above it. A relative name starts in the user's home folder."""
        data = content.encode() if isinstance(content, str) else content
        self(f"install -D -m {mode:o} <(cat) {shlex.quote(name)}", user=user, stdin=data)

    def command(self, script: str, user: str) -> list[str]:
        """Return the host's command that runs a script in the user's login."""
        restriction = [] if user == "root" else ["aa-exec", "--profile", "no-userns", "--"]
        return [*self._ssh(user), shlex.join([*restriction, "bash", "--login", "-c", f"set -e; {script}"])]

    def log_out(self, user: str) -> None:
        """End the user's login, if there is one."""
        if _run([*self._ssh(user), "-O", "exit"]).returncode != 0:
            self._login_socket(user).unlink(missing_ok=True)  # an ssh that was killed leaves its socket
        wait_until(lambda: not self._login_socket(user).exists(), lambda: f"the logout of {user}")

    def accepts_logins(self) -> bool:
        return _run(self.command("true", "root")).returncode != _SSH_FAILED

    def await_units(self) -> None:
        """Wait until systemd has finished the boot, and check that no unit has failed."""
        state = self("systemctl is-system-running --wait", None)
        assert state == "running", self("systemctl --failed; journalctl --boot --priority warning")

    def reboot(self) -> None:
        before, boots = self(_BOOT_ID), self._boots()
        self("systemctl reboot", None)  # the connection may end before the command does
        for user in USERS:
            self.log_out(user)
        wait_until(
            lambda: self._boots() > boots and self.accepts_logins(), lambda: f"a boot:\n{self.console()}", TIMEOUT
        )
        self.await_units()
        assert self(_BOOT_ID) != before

    def console(self) -> str:
        return (self.folder / "console.log").read_text(errors="replace")

    def _boots(self) -> int:
        return self.console().count("Welcome to ")

    def _login_socket(self, user: str) -> Path:
        return self.folder / f"login-{user}.sock"

    def _ssh(self, user: str) -> list[str]:
        options = {
            "ProxyCommand": f"socat - UNIX-CONNECT:{self.folder}/ssh.sock",
            "IdentityFile": self.folder / "key",
            "IdentityAgent": "none",
            "BatchMode": "yes",
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
            "KexAlgorithms": "curve25519-sha256",  # the default takes seconds under emulation
            "ControlMaster": "auto",
            "ControlPath": self._login_socket(user),
            "ControlPersist": "yes",
        }
        return ["ssh", "-q", "-F", "none", *(f"-o{name}={value}" for name, value in options.items()), f"{user}@machine"]


def _run(command: list[str], stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=TIMEOUT)
