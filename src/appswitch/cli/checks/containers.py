"""The `appswitch doctor` check of AppSwitch's runtime in each container engine whose settings name it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts
from appswitch.container import install
from appswitch.container.engine_settings import ENGINES, installed


def containers(facts: HostFacts) -> Iterator[Finding]:
    """Check that the runtime's files exist, and that container names are scoped by project or namespace."""
    for name, engine in ENGINES.items():
        try:
            runtime = installed(engine, Path(engine.file).read_bytes())
        except (OSError, ValueError):  # the engine is not installed, or only root may read its settings
            continue
        if runtime is None:
            continue
        folder = Path(runtime).parent
        dir_option = "" if str(folder) == install.FOLDER else f" --dir {shlex.quote(str(folder))}"
        command = f"sudo appswitch container install {name}{dir_option}"
        if not install.is_installed(folder):
            yield Finding(PROBLEM, f"{engine.file} names a runtime in {folder}, which is missing", f"`{command}`")
        elif install.has_scoped_names(folder):
            yield Finding(OK, f"{name} has the runtime, with scoped names")
        else:
            text = f"{name} has flat names: projects and namespaces share them, and networks keep no containers apart"
            yield Finding(NOTE, text, f"`{command} --names scoped` with your other options; restart the containers")
