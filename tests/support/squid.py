"""Runs Debian's squid as a forward proxy, for tests and benchmarks. Needs root, and a network namespace to run in."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from urllib.parse import quote

from .needs import need
from .program import wait_until

#: For each line `USER PASSWORD` from squid, this says whether the file has it.
_AUTHENTICATOR = 'while read -r line; do grep -qxF -- "$line" "$1" && echo OK || echo ERR; done\n'
_SETTINGS = """
visible_hostname squid.test
pid_filename none
cache deny all
cache_mem 0
pinger_enable off
netdb_filename none
dns_nameservers 127.0.0.1
logformat brief %rm %ru %>Hs %un
"""


class Squid:
    """A running squid. `url` is for `--egress-proxy` and for `https_proxy`."""

    def __init__(self, folder: Path, endpoint: str) -> None:
        self.url = f"http://{endpoint}"
        self._folder = folder

    def requests(self) -> list[str]:
        """Return its finished requests, each as METHOD TARGET STATUS USER."""
        return (self._folder / "access.log").read_text().splitlines()

    def log(self) -> str:
        return "".join(
            path.read_text() for path in (self._folder / "output", self._folder / "cache.log") if path.exists()
        )


@contextlib.contextmanager
def running(
    enter: Sequence[str],
    endpoint: str,
    *,
    hosts: Mapping[str, str],
    passwords: Mapping[str, str] | None = None,
    forbidden: Sequence[str] = (),
) -> Iterator[Squid]:
    """Run squid at `endpoint` (ADDRESS:PORT). `enter` is the start of a command that runs in its network namespace.

    It resolves only the names in `hosts`, and opens tunnels to any port. With `passwords`, a client must be one of
    those users. It answers 403 for the names in `forbidden`.
    """
    program = need("squid")
    with tempfile.TemporaryDirectory(prefix="squid-") as name:
        folder = Path(name)
        _configure(folder, endpoint, hosts, passwords or {}, forbidden)
        # It leaves files in /dev/shm when it is killed, and takes seconds to stop otherwise.
        script = 'mount -t tmpfs tmpfs /dev/shm && exec "$@"'
        command = [*enter, need("unshare"), "--mount", "sh", "-c", script, "sh", program, "-Nf", folder / "squid.conf"]
        with (folder / "output").open("wb") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        squid = Squid(folder, endpoint)
        try:
            wait_until(lambda: "Accepting HTTP" in squid.log() or process.poll() is not None, squid.log)
            assert process.poll() is None, squid.log()
            yield squid
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def _configure(
    folder: Path, endpoint: str, hosts: Mapping[str, str], passwords: Mapping[str, str], forbidden: Sequence[str]
) -> None:
    lines = [
        f"http_port {endpoint}",
        f"hosts_file {folder}/hosts",
        f"cache_log {folder}/cache.log",
        f"access_log stdio:{folder}/access.log brief",
    ]
    if passwords:
        lines += [
            f"auth_param basic program /bin/sh {folder}/authenticate {folder}/passwords",
            "acl known proxy_auth REQUIRED",
            "http_access deny !known",
        ]
    if forbidden:
        lines += [f"acl forbidden dstdomain -n {' '.join(forbidden)}", "http_access deny forbidden"]
    (folder / "squid.conf").write_text(_SETTINGS + "\n".join([*lines, "http_access allow all", ""]))
    (folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    (folder / "passwords").write_text("".join(f"{user} {quote(text)}\n" for user, text in passwords.items()))
    (folder / "authenticate").write_text(_AUTHENTICATOR)
    for path in (folder, *folder.iterdir()):
        shutil.chown(path, "proxy")  # the user that squid becomes
