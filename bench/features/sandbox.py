"""Measures `run --sandbox` beside a native program and sandbox-runtime: `make bench WHAT=sandbox`, as root.

The programs are an ordinary user's, under that user's switch. nginx and squid run in another network namespace, behind
a bridge. The rows alternate, so that a change in the machine's load affects all of them.

Most of a sandbox's start is the start of the Python interpreter, which makes the mounts. The switch does not carry the
data of a download, even behind a proxy, whereas sandbox-runtime forwards it through a proxy of its own.
"""

import json
import os
import shutil
import stat
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

from appswitch.linux import libc
from support import modes, squid
from support.command import command_for
from support.internet import Internet
from support.needs import need
from support.switch import Switch

from ..harness import page
from ..harness.lab import Lab
from ..harness.paths import PERFORMANCE, PROGRAMS, ROOT
from ..harness.procs import Unavailable, until
from ..harness.record import Run
from ..report import sandbox as report
from ..report.sandbox import NATIVE, OWN, PEER

STARTS_PER_ROUND = 3
DOWNLOAD_BYTES = 500_000_000
SITE = "files.example"
SITE_ADDRESS = "192.0.2.1"
PROXY_ADDRESS = "192.0.2.80"
PROXY = f"http://{PROXY_ADDRESS}:3128"
SRT = ROOT / "build/sandbox-runtime"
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

#: The command of each cell and variant.
Commands = dict[tuple[str, str], list[str]]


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


def alternate(lab: Lab, client: Client, case: str, commands: Commands, repeats: int = 1) -> None:
    """Time each command in every round, and begin each round with another one."""
    order = list(commands)
    for number in range(lab.settings.rounds * report.ROUNDS_FACTOR + 1):
        for key in order:
            milliseconds = median(client.time(case, commands[key]) for _ in range(repeats))
            if number:  # the first round warms the caches
                lab.results.add(case, *key, milliseconds)
        order.append(order.pop(0))


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("network namespaces need root: run this with sudo")
    manifest = SRT / "node_modules/@anthropic-ai/sandbox-runtime/package.json"
    lab.machine[PEER] = json.loads(manifest.read_text())["version"]
    let_users_open_tun()
    with ExitStack() as stack:
        command = command_for(modes.ORDINARY, lab.folder)
        internet = stack.enter_context(closing(Internet(lambda _: command, mode=modes.MODES[1])))
        stack.enter_context(serving(internet, lab.folder))
        host = internet[0]
        host.up()
        shutil.copy(lab.folder / "site.pem", host.work)
        client = Client(host)

        sandbox = [str(command), "run", "--sandbox", "--egress-allow", SITE]
        peer = peer_command(lab.folder)
        if report.START in cases:
            starts = {
                (report.WITH_LAUNCHER, NATIVE): ["true"],
                (report.WITH_LAUNCHER, OWN): [*sandbox, "true"],
                (report.WITH_LAUNCHER, PEER): [*peer, "true"],
                (report.IN_PYTHON, OWN): ["env", "APPSWITCH_WITHOUT=launcher", *sandbox, "true"],
            }
            alternate(lab, client, report.START, starts, STARTS_PER_ROUND)
        if report.DOWNLOAD in cases:
            curl = ["curl", "--fail", "--silent", "--show-error", "--cacert", "site.pem", "--output", "/dev/null"]
            curl += ["--write-out", "%{time_total}", f"https://{SITE}/large"]
            downloads = {
                (report.DIRECT, NATIVE): curl,
                (report.DIRECT, OWN): [*sandbox, *curl],
                (report.DIRECT, PEER): [*peer, "--", *curl],
                (report.PROXIED, NATIVE): [*curl, "--proxy", PROXY],
                (report.PROXIED, OWN): [*sandbox, "--egress-proxy", PROXY, *curl],
            }
            alternate(lab, client, report.DOWNLOAD, downloads)


def write(run: Run) -> dict[str, str]:
    return {PERFORMANCE: report.markdown(run)}


PAGE = page.Page(report.NAME, report.CASES, measure, write)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
