"""Installs the systems, and runs one after another."""

from collections.abc import Sequence
from pathlib import Path

from .. import packages
from . import environments, runs
from .catalog import System
from .report import Outcome

#: What a secure cluster needs.
_TUNNEL_PACKAGES = ("deb:nftables", "deb:wireguard-tools", "deb:wireguard-go")


def install(systems: Sequence[System], build: Path) -> list[str]:
    """Install what is missing, and return the packages and systems that could not be installed."""
    debian = [package for system in systems for package in system.programs.values() if package.startswith("deb:")]
    lacking = sorted(packages.install([*_TUNNEL_PACKAGES, *debian], build))
    return lacking + [system.name for system in systems if not environments.install(system, build / system.folder)]


def survey(system: System, build: Path) -> Outcome:
    """Run a system, and print the result of each stage."""
    own = build / system.folder
    reasons = {}
    for stage, reason in runs.outcomes(system, own):
        print(f"{system.name} | {stage} | {f'FAILED: {reason} (see {own})' if reason else 'passed'}", flush=True)
        reasons[stage] = reason
    return Outcome(system, packages.versions(system.programs.values(), own), reasons)
