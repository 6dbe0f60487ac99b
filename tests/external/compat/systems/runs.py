"""Starts a system, checks it, and recovers it from the loss of a host."""

import json
import re
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path

from support.program import wait_until

from . import environments
from .catalog import ROOT, System
from .deployment import Deployment, deployment

ONE_HOST, THREE_HOSTS, LOST_HOST = "one host", "three hosts", "after a host is lost"
GUIDE = ROOT / "docs/guides/deploying.md"


def recovery_command() -> str:
    """Return the command that the deploy guide gives for the loss of the broker's host."""
    [command] = re.findall(r"`(appswitch app [^`]*\bbroker\b[^`]*)`", GUIDE.read_text())
    return command


def outcomes(system: System, build: Path) -> Iterator[tuple[str, str]]:
    """Yield each stage with the reason for its failure, or with "". `build` has the environment, and gets the logs."""
    with tempfile.TemporaryDirectory(prefix="as-system-", dir="/tmp") as folder:
        public = Path(folder)
        public.chmod(0o755)
        if (build / "venv").exists():
            environments.publish(build / "venv", public / "venv")
        yield from _run(system, [ONE_HOST], public, build)
        yield from _run(system, [THREE_HOSTS, LOST_HOST] if system.loses_host else [THREE_HOSTS], public, build)


def _run(system: System, stages: list[str], public: Path, build: Path) -> list[tuple[str, str]]:
    """Run the stages on the same hosts, up to the first failure. One in the clean-up counts for the last stage."""
    reasons: dict[str, str] = {}
    logs = ""
    stage = stages[0]
    try:
        with deployment(system, 1 if stage == ONE_HOST else 3, public) as hosts:
            try:
                for stage in stages:
                    _STEPS[stage](system, hosts)
                    _check(system, hosts)
                    reasons[stage] = ""
            finally:
                logs = hosts.logs()
    except Exception as error:
        reasons[stage] = (str(error) or repr(error)).splitlines()[0][:300]
        build.mkdir(parents=True, exist_ok=True)
        (build / f"{stage.replace(' ', '-')}.log").write_text(f"{traceback.format_exc()}\n{logs}")
    return list(reasons.items())


def _start_together(system: System, hosts: Deployment) -> None:
    hosts.run("a", "appswitch app up -d")


def _start_apart(system: System, hosts: Deployment) -> None:
    for name, parts in system.placement.items():
        hosts.run(name, f"appswitch app up -d --only {parts}")


def _lose_and_recover(system: System, hosts: Deployment) -> None:
    hosts.lose("c")
    wait_until(lambda: "unreachable" in hosts.run("b", "appswitch app ps"), lambda: "`app ps` to report the host")
    hosts.run("b", recovery_command())


def _check(system: System, hosts: Deployment) -> None:
    """Run the system's check, and see that `strict` has denied nothing."""
    listings = (json.loads(hosts.run(name, "appswitch ps -o json")) for name in hosts.hosts)
    workers = sum(row["part"] == "worker" for rows in listings for row in rows)
    hosts.run("a", f"appswitch app run -- {system.check.format(workers=workers)}")
    for name, host in hosts.hosts.items():
        assert not (denials := host.ask("denials")), f"{name} has denied connections: {denials}"


_STEPS = {ONE_HOST: _start_together, THREE_HOSTS: _start_apart, LOST_HOST: _lose_and_recover}
