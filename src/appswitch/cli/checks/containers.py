"""Checks the container runtimes that the engines' settings name."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

from appswitch.cli.checks import NOTE, OK, PROBLEM, Facts, Finding
from appswitch.container import install
from appswitch.container.engine_settings import ENGINES, installed


def containers(facts: Facts) -> Iterator[Finding]:
    for name, engine in ENGINES.items():
        try:
            runtime = installed(engine, Path(engine.file).read_bytes())
        except (OSError, ValueError):  # no such engine, or settings that only root may read
            continue
        if runtime is None:
            continue
        folder = Path(runtime).parent
        where = "" if str(folder) == install.FOLDER else f" --dir {shlex.quote(str(folder))}"
        command = f"sudo appswitch container install {name}{where}"
        if not install.is_installed(folder):
            yield Finding(PROBLEM, f"{engine.file} names a runtime in {folder}, which is missing", f"`{command}`")
        elif install.has_scoped_names(folder):
            yield Finding(OK, f"{name} has the runtime, with scoped names")
        else:
            text = f"{name} has flat names: projects and namespaces share them, and networks keep no containers apart"
            yield Finding(NOTE, text, f"`{command} --names scoped` with your other options; restart the containers")
