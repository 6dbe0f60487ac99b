"""Measures what TCP_DEFER_ACCEPT costs a server of its rate of new connections: `make bench WHAT=deferring`.

Each server runs with and without the option, and wrk loads the two in turn. They have separate switches. Under one,
wrk would share a worker with only one of them, which matters more than the option.
"""

import argparse
import statistics
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ..harness import machine
from ..harness.lab import FULL, Lab, need
from ..harness.procs import Procs
from ..harness.switch import Switch
from ..host import web

_APACHE_CONFIG = """\
ServerRoot {folder}
ServerName localhost
LoadModule mpm_{mpm}_module /usr/lib/apache2/modules/mod_mpm_{mpm}.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule dir_module /usr/lib/apache2/modules/mod_dir.so
User nobody
Group nogroup
Listen 80
AcceptFilter http {accept_filter}
PidFile {folder}/pid
ErrorLog {folder}/log
DocumentRoot {folder}
"""


class Sample(NamedTuple):
    """The connections per second of one run, and the workers' processor time for each, in microseconds."""

    rate: float
    worker_time: float


def _nginx(lab: Lab, name: str, defers: bool) -> list[str]:
    return web.nginx(lab, name, "80 deferred" if defers else "80")


def _apache(mpm: str, lab: Lab, name: str, defers: bool) -> list[str]:
    (folder := lab.folder / name).mkdir()
    (folder / "index.html").write_bytes(web.BODY)
    config = folder / "httpd.conf"
    config.write_text(_APACHE_CONFIG.format(folder=folder, mpm=mpm, accept_filter="data" if defers else "none"))
    return ["apache2", "-f", str(config), "-DFOREGROUND"]


SERVERS: dict[str, Callable[[Lab, str, bool], list[str]]] = {
    "apache-prefork": partial(_apache, "prefork"),
    "apache-event": partial(_apache, "event"),
    "nginx": _nginx,
}


def _worker_nanoseconds(switch: Switch) -> int:
    workers = (pid for pid, role in switch.pids().items() if role.startswith("worker"))
    return sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in workers)


def _sample(lab: Lab, switch: Switch, name: str) -> Sample:
    before = _worker_nanoseconds(switch)
    report = lab.procs.run(switch.run(*web.wrk(lab, name, keep_alive=False)), env=switch.env)
    return Sample(web.parse(report), (_worker_nanoseconds(switch) - before) / 1000 / web.parse_count(report))


def compare(lab: Lab, server: str, without: str) -> str:
    """Measure one server, and return a line with the medians."""
    with ExitStack() as cleanup:
        switches = {}
        for defers in (False, True):
            name = f"{server}-{'deferring' if defers else 'plain'}-{without or 'all'}"
            switch = switches[name] = cleanup.enter_context(lab.switch(without=without))
            process = lab.procs.spawn(switch.run(*SERVERS[server](lab, name, defers), name=name), env=switch.env)
            cleanup.callback(lab.procs.stop, process)
            switch.wait_service(name, process)
            _sample(lab, switch, name)  # Apache starts its processes, and the switch its workers
        rounds = [[_sample(lab, switch, name) for name, switch in switches.items()] for _ in range(lab.settings.rounds)]
    cost = statistics.median(1 - deferring.rate / plain.rate for plain, deferring in rounds)
    plain, deferring = (Sample(*map(statistics.median, zip(*runs, strict=True))) for runs in zip(*rounds, strict=True))
    return (
        f"{plain.rate:.0f}/s, and {deferring.rate:.0f}/s with the option, which costs {100 * cost:.0f} %; "
        f"the workers take {plain.worker_time:.0f} and {deferring.worker_time:.0f} µs"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=FULL.rounds, help="how often to measure each figure")
    parser.add_argument("--only", choices=SERVERS, action="append", help="measure only this server (repeatable)")
    args = parser.parse_args()
    need("apache2", "nginx", "wrk")
    print(", ".join(machine.describe().values()))
    with tempfile.TemporaryDirectory() as folder, Procs() as procs:
        Path(folder).chmod(0o755)
        lab = Lab(procs, Path(folder), replace(FULL, rounds=args.rounds))
        for server in args.only or SERVERS:
            for variant, without in lab.BOTH_WAYS.items():
                print(f"{server}, {variant}: {compare(lab, server, without)}", flush=True)


if __name__ == "__main__":
    main()
