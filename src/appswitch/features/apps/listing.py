"""Builds the rows of `appswitch app ps` for one copy, from its runner's record and from the switch."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.apps import diagnosis, readiness
from appswitch.features.apps.readiness import Observation
from appswitch.features.apps.state import CopyRecord


def observe(run_dir: RunDir, record: CopyRecord) -> Observation | None:
    """Ask the switch about all of a copy's names. Return None if it does not answer."""
    observed = None
    with suppress(SwitchError):
        names = {row.label.partition("/")[0] for row in record.parts}  # "shop" of "shop/api"
        observed = readiness.observe(run_dir, record.digest, names)
        running_names = {program.name for program in observed.own_programs(record.digest) if program.name}
        if missing := running_names - observed.hosts.keys():
            observed = readiness.observe(run_dir, record.digest, {*observed.hosts, *missing})
    return observed


def rows(
    record: CopyRecord, observed: Observation | None, *, has_runner: bool, is_folder_gone: bool = False
) -> list[dict[str, Any]]:
    """Return a row for each instance of a copy's parts, with its ports if the switch has answered."""
    ports, localhost = {}, {}
    if observed:
        for program in observed.own_programs(record.digest):
            ports[program.pid] = sorted({each.port for each in observed.listeners_of(program)})
            localhost[program.pid] = program.localhost
    return [
        {
            "app": record.name,
            "folder": os.path.dirname(record.file),
            "folder_gone": is_folder_gone,
            "part": row.name,
            "name": row.label,
            "state": row.state,
            "outdated": row.is_outdated and has_runner,
            "detail": row.detail,
            "pid": row.pid,
            "ports": ports.get(row.pid or 0, []),
            "links": row.urls,
            "focused": bool(observed and observed.focused),
            "localhost": list(localhost.get(row.pid or 0) or ()),
        }
        for row in diagnosis.diagnose_copy(record, observed, has_runner=has_runner)
    ]
