"""A real sshd on a test's host, and the means for another host to log in to it. Needs root."""

import os
import signal
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from appswitch.linux.process import procfs

from .hosts import Host
from .modes import MYSELF, ORDINARY, Person
from .needs import need
from .program import wait_until
from .switch import PATH

_SERVER_CONFIG = """\
HostKey {folder}/host-key
AuthorizedKeysFile {folder}/key.pub
StrictModes no
UsePAM no
PidFile none
SetEnv APPSWITCH_RUN_DIR={run_dir} PATH={folder}/empty
"""
# The last four are typical of a host for interactive logins or tunnels, and must not disturb a forwarder.
_CLIENT_CONFIG = """\
Host staging plain
HostName {address}
User guest
IdentityFile {folder}/key
UserKnownHostsFile {folder}/known-hosts
StrictHostKeyChecking accept-new
LogLevel ERROR
BatchMode yes
Host staging
RequestTTY force
RemoteCommand tmux attach
SessionType none
LocalForward 5432 localhost:1
"""


class SshServer:
    """Lets `client` log in to `host` as the ordinary user, by the name `staging`.

    That user has AppSwitch only in ~/.local/bin, where pipx puts it, and a shell that prints a message.
    """

    def __init__(self, host: Host, command: Path, client: Person = ORDINARY) -> None:
        self.host = host
        self.folder = folder = host.base / "ssh"
        self.command = folder / ".local/bin/appswitch"
        self.command.parent.mkdir(parents=True)
        self.command.symlink_to(command)
        for name in ("empty", "bin"):
            (folder / name).mkdir()
        (folder / "empty/sh").symlink_to("/bin/sh")
        for key in ("key", "host-key"):
            subprocess.run([f"{need('ssh')}-keygen", "-qt", "ed25519", "-N", "", "-f", folder / key], check=True)
        client.give(folder)
        client.give(folder / "key")
        account = f"guest:*:{ORDINARY.uid}:{ORDINARY.gid}::{folder}:{folder}/shell\n"
        (folder / "passwd").write_text(Path("/etc/passwd").read_text() + account)
        (folder / "sshd.conf").write_text(_SERVER_CONFIG.format(folder=folder, run_dir=host.run_dir))
        (folder / "ssh.conf").write_text(_CLIENT_CONFIG.format(folder=folder, address=host.address))
        write_script(folder / "shell", 'printf Welcome; exec /bin/sh "$@"')
        write_script(folder / "bin/ssh", f'exec {need("ssh")} -F {folder}/ssh.conf "$@"')
        self.start()

    def start(self) -> None:
        script = f"mount -t tmpfs tmpfs /run && mkdir /run/sshd && exec {need('sshd')} -De -f {self.folder}/sshd.conf"
        self.process = self.host.start(self.with_account(["sh", "-c", script], MYSELF), "sshd", MYSELF)
        self.host.programs.append(self.process)
        wait_until(self._listens, lambda: str(self.process))

    def stop(self) -> None:
        """End sshd and its sessions. A session has its own process group, and outlives a client that was cut off."""
        self.process.stop()
        for pid in self._processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not self._processes(), lambda: f"the sessions {self._processes()} of sshd to exit")

    def _processes(self) -> list[int]:
        """Return the pids of sshd on this host, whose titles have overwritten their environment."""
        namespace = os.stat(self.host.namespace.path).st_ino
        on_host = (pid for pid in procfs.processes() if procfs.network_namespace(pid) == namespace)
        return [pid for pid in on_host if procfs.process_name(pid).startswith("sshd")]

    def _listens(self) -> bool:
        with self.host.namespace.call(socket.socket) as sock:
            return sock.connect_ex(("127.0.0.1", 22)) == 0

    def with_account(self, argv: list[str], person: Person) -> list[str]:
        """Return a command for root that runs `argv` as this person, who has an entry in /etc/passwd and our ssh."""
        become = f"setpriv --reuid={person.uid} --regid={person.gid} --clear-groups"
        script = f'mount --bind {self.folder}/passwd /etc/passwd && exec {become} "$@"'
        return ["unshare", "--mount", "sh", "-c", script, "sh", "env", f"PATH={self.folder}/bin:{PATH}", *argv]

    @property
    def logins(self) -> int:
        return self.process.errors().count("Accepted publickey")


def write_script(path: Path, line: str) -> None:
    path.write_text(f"#!/bin/sh\n{line}\n")
    path.chmod(0o755)
