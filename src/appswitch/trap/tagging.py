"""Applies new tags to a running program."""

from __future__ import annotations

from dataclasses import replace

from appswitch.model.identity import Tags
from appswitch.model.service import TCP
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


def retag(worker: Worker, program: TrappedProgram, tags: Tags) -> None:
    """Use the tags for the program's future connections, and write them to its listeners' rows."""
    program.identity = replace(program.identity, tags=tags)
    worker.decisions.forget()
    for row in worker.table.services(program.number, TCP):
        listener = worker.listeners.get(row.cookie)
        if listener is not None and listener.row.state != "down" and row.tags != tags:
            listener.row = replace(listener.row, tags=tags)
            try:
                worker.table.put_service(listener.row)
            except OSError as error:
                worker.table_failed(error)
            if program.engine is not None:  # a group tag closes the container's ports at its engine's address
                worker.listeners.changed(listener.row)
