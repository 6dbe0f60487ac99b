"""Measures the Python API, a window's proxy and Compose in a copy, for `commands.py`.

The variants of `--compare` take their turns in each round. So does a client outside AppSwitch, if the job has one.
"""

import json
import re
import statistics
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from external.containers import desk as docker_desks
from external.containers.images import BOX
from support.command import command_for
from support.modes import ORDINARY

from ..harness.lab import Lab, free_port, need, wait_listening
from ..harness.paths import PROGRAMS
from ..harness.procs import Unavailable
from ..report import commands as report
from . import daily

_CONNECTIONS = 200
_DOWNLOAD_SIZE = 4 * 10**9
_COMPOSE_ROUNDS = 2


def measure_python_api(lab: Lab) -> None:
    need("busybox")
    for _ in range(lab.settings.rounds):
        for case, count in report.NETWORK_SIZES.items():
            for variant in lab.variants([report.OWN]):
                python = Path(variant.executable).with_name("python")
                output = lab.procs.run([str(python), str(PROGRAMS / "private_network.py"), str(count)], seconds=120.0)
                for step, milliseconds in json.loads(output).items():
                    lab.results.add(case, report.NETWORK_STEPS[step], variant.name, milliseconds)


def measure_window(lab: Lab) -> None:
    """Let curl fetch files from BusyBox's server: through the proxy of `app browse`, and natively."""
    need("busybox", "curl")
    (site := lab.folder / "site").mkdir()
    (site / "small").write_text("hello")
    with (site / "large").open("wb") as file:
        file.truncate(_DOWNLOAD_SIZE)
    port = free_port()
    server = ["busybox", "httpd", "-f", "-p", f"127.0.0.1:{port}", "-h", str(site)]
    with daily.open_desks(lab) as desks, ExitStack() as stack:
        native = stack.enter_context(subprocess.Popen(server))
        stack.callback(native.kill)
        wait_listening(native.pid, port)
        proxies = {report.OUTSIDE: ""}
        for name, desk in desks.items():
            desk.time("app", "up", "-d", "--", *server, folder="site")
            said = desk.keep_running(stack, "app", "browse", "--proxy-only", folder="site")
            proxies[name] = re.findall(r"socks5h://[\d.:]+", said)[0]
        for _ in range(lab.settings.rounds):
            for name, proxy in proxies.items():
                requests = _fetch(proxy, f"http://localhost:{port}/small?[1-{_CONNECTIONS}]")
                lab.results.add(report.WINDOW, report.NEW_CONNECTION, name, 1000 * statistics.median(requests))
                [download] = _fetch(proxy, f"http://localhost:{port}/large")
                lab.results.add(report.WINDOW, report.DOWNLOAD, name, _DOWNLOAD_SIZE / 1e6 / download)


def _fetch(proxy: str, urls: str) -> list[float]:
    """Return the seconds that each of curl's requests takes."""
    argv = ["curl", "-qfs4", "--proxy", proxy, "--noproxy", "", "--write-out", "%{stderr}%{time_total}\n", urls]
    result = subprocess.run(argv, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    if result.returncode != 0:
        raise Unavailable(f"curl has failed with the exit code {result.returncode}")
    return [float(line) for line in result.stderr.split()]


def measure_compose(lab: Lab) -> None:
    """Start a Compose project in a worktree: from a plain terminal, and under `app run`."""
    need("dockerd", "docker-compose")
    service = {"image": BOX, "command": docker_desks.IDLE}
    services = {f"s{number}": service | {"ports": [f"{9000 + number}:80"]} for number in range(report.COMPOSE_SERVICES)}
    files = {
        "app.toml": 'docker = true\n[worker]\nrun = "sleep 100000"\nready = "start"\n',
        "docker-compose.yml": json.dumps({"services": services}),
    }
    with docker_desks.opened(command_for(ORDINARY, lab.folder)) as desk:
        commands = {report.OUTSIDE: "", report.OWN: "appswitch"}
        commands |= {variant.name: variant.executable for variant in lab.comparisons}
        for _ in range(_COMPOSE_ROUNDS):
            for name, command in commands.items():
                place = desk.project(files).worktree()
                start = "docker-compose up -d"
                if command:
                    place.sh(f"{command} app up -d")
                    start = f"{command} app run -- {start}"
                started_at = time.perf_counter()
                place.sh(start)
                lab.results.add(report.COMPOSE, report.COMPOSE_UP, name, time.perf_counter() - started_at)
                desk.machine.sh("docker ps -aq | xargs docker rm -f; docker network prune -f")
                if command:
                    place.sh(f"{command} app down; {command} down --force")
