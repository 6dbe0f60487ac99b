"""Measures `run --sandbox` beside a native program and sandbox-runtime: `make bench-sandbox`, as root.

The programs are an ordinary user's, under that user's switch. nginx and squid run in another network namespace, behind
a bridge. The rows alternate, so that a change in the machine's load affects all of them. Each ratio is the median of
the ratios within the rounds.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

from appswitch.linux import libc
from support import modes, squid
from support.command import command_for
from support.internet import Internet
from support.needs import need
from support.switch import Switch

from ..harness import machine
from ..harness.paths import PROGRAMS, ROOT
from ..harness.procs import until

ROUNDS = 15
STARTS_PER_ROUND = 3
DOWNLOAD_BYTES = 500_000_000
SITE = "files.example"
SITE_ADDRESS = "192.0.2.1"
PROXY_ADDRESS = "192.0.2.80"
PROXY = f"http://{PROXY_ADDRESS}:3128"
SRT = ROOT / "build/sandbox-runtime"
NATIVE = "native"
PEER = "sandbox-runtime"
_CLONE_NEWNS = 0x20000
_NGINX = """
daemon off; pid {folder}/nginx.pid; error_log {folder}/nginx.log; events {{}}
http {{
    access_log off;
    server {{
        listen 443 ssl; root {folder};
        ssl_protocols TLSv1.3; ssl_certificate {folder}/site.pem; ssl_certificate_key {folder}/site.key;
    }}
}}
"""

#: Milliseconds in each round, by row.
Samples = dict[str, list[float]]


class Client:
    """Runs programs/sandbox_client.py on the host, in a git repository below the home folder."""

    def __init__(self, host: Switch) -> None:
        script = shutil.copy(PROGRAMS / "sandbox_client.py", host.base)
        subprocess.run([need("git"), "init", "-q"], cwd=host.work, check=True, **modes.ORDINARY.popen_arguments())
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._program = host.start(["python3", script], "client", modes.ORDINARY, {"HOME": str(host.base)}, **pipes)
        host.programs.append(self._program)

    def time(self, kind: str, argv: list[str]) -> float:
        time.sleep(0.1)  # the kernel and the switch are still removing the previous program
        self._program.stdin.write(json.dumps({kind: argv}).encode() + b"\n")
        self._program.stdin.flush()
        if not (line := self._program.process.stdout.readline()):
            sys.exit(self._program.errors())
        return float(line)


def let_users_open_tun() -> None:
    """Give /dev/net/tun the mode that distributions give it, in a mount namespace of this process."""
    libc.call("unshare", _CLONE_NEWNS)
    subprocess.run(["sh", "-ec", "mount --make-rslave /; mount -t tmpfs tmpfs /dev/net"], check=True)
    os.mknod("/dev/net/tun", stat.S_IFCHR, os.makedev(10, 200))
    os.chmod("/dev/net/tun", 0o666)


@contextmanager
def serving(internet: Internet, folder: Path) -> Iterator[None]:
    """Run the site and the proxy."""
    internet.records[SITE] = [SITE_ADDRESS]
    for address in (SITE_ADDRESS, PROXY_ADDRESS):
        internet.add_address(address)
    with (folder / "large").open("wb") as file:
        file.truncate(DOWNLOAD_BYTES)
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "site.key"]
    names = ["-subj", f"/CN={SITE}", "-addext", f"subjectAltName=DNS:{SITE}"]
    subprocess.run(
        ["openssl", "req", "-x509", *key, *names, "-out", "site.pem"], cwd=folder, check=True, capture_output=True
    )
    (folder / "nginx.conf").write_text(_NGINX.format(folder=folder))
    enter = internet.outside.enter()
    with subprocess.Popen([*enter, need("nginx"), "-e", "stderr", "-c", folder / "nginx.conf"]) as nginx:
        try:
            until((folder / "nginx.pid").exists, "the start of nginx")
            with squid.running(enter, PROXY.removeprefix("http://"), hosts={SITE: SITE_ADDRESS}):
                yield
        finally:
            nginx.terminate()


def peer_command(public: Path) -> list[str]:
    """Return the command of sandbox-runtime, with the same sites and writable folder."""
    shutil.copytree(SRT, public / "peer", symlinks=True)
    settings = {
        "network": {"allowedDomains": [SITE], "deniedDomains": []},
        "filesystem": {"denyRead": [], "allowWrite": ["."], "denyWrite": []},
    }
    (public / "peer.json").write_text(json.dumps(settings))
    return [str(public / "peer/node_modules/.bin/srt"), "--settings", str(public / "peer.json")]


def measure(client: Client, kind: str, rows: dict[str, list[str]], repeats: int = 1) -> Samples:
    samples: Samples = {name: [] for name in rows}
    order = list(rows)
    for number in range(ROUNDS + 1):
        for name in order:
            milliseconds = median(client.time(kind, rows[name]) for _ in range(repeats))
            if number:  # the first round warms the caches
                samples[name].append(milliseconds)
        order.append(order.pop(0))
    return samples


def report(title: str, samples: Samples, reference: str) -> None:
    print(f"\n| {title} | ms | range | speed ÷ {reference} |\n|---|---|---|---|")
    for name, values in samples.items():
        ratio = median(theirs / ours for theirs, ours in zip(samples[reference], values, strict=True))
        print(f"| {name} | {median(values):.1f} | {min(values):.1f} to {max(values):.1f} | {ratio:.2f} |", flush=True)


def main() -> None:
    if os.geteuid() != 0:
        sys.exit("this benchmark needs root, for its network namespaces")
    print(", ".join(machine.describe().values()))
    let_users_open_tun()
    with ExitStack() as stack:
        public = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        public.chmod(0o755)
        command = command_for(modes.ORDINARY, public)
        internet = stack.enter_context(closing(Internet(lambda _: command, mode=modes.MODES[1])))
        stack.enter_context(serving(internet, public))
        host = internet[0]
        host.up()
        shutil.copy(public / "site.pem", host.work)
        client = Client(host)

        sandbox = [str(command), "run", "--sandbox", "--egress-allow", SITE]
        peer = peer_command(public)
        starts = {
            NATIVE: ["true"],
            "AppSwitch, with the launcher": [*sandbox, "true"],
            "AppSwitch, in Python alone": ["env", "APPSWITCH_WITHOUT=launcher", *sandbox, "true"],
            PEER: [*peer, "true"],
        }
        report("start", measure(client, "start", starts, STARTS_PER_ROUND), PEER)

        curl = ["curl", "--fail", "--silent", "--show-error", "--cacert", "site.pem", "--output", "/dev/null"]
        curl += ["--write-out", "%{time_total}", f"https://{SITE}/large"]
        direct = {NATIVE: curl, "AppSwitch": [*sandbox, *curl], PEER: [*peer, "--", *curl]}
        report("500 MB by HTTPS", measure(client, "download", direct), NATIVE)
        proxied = {NATIVE: [*curl, "--proxy", PROXY], "AppSwitch": [*sandbox, "--egress-proxy", PROXY, *curl]}
        report("the same through squid", measure(client, "download", proxied), NATIVE)


if __name__ == "__main__":
    main()
