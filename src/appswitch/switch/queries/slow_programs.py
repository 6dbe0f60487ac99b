"""Finds the programs whose calls are slow because of their size, for the warnings of `status`."""

from collections import Counter
from contextlib import suppress

from appswitch.model.serving import slow_paths
from appswitch.switch.queries.view import View
from appswitch.trap.answering import waiting_calls
from appswitch.trap.options import WorkerSettings
from appswitch.trap.slow_paths import reports

_WORKER = "worker-"


def warnings(view: View) -> list[str]:
    """Return the warnings about this host's programs."""
    waiting: Counter[int] = Counter()
    for index in (int(role.removeprefix(_WORKER)) for role, _ in view.processes if role.startswith(_WORKER)):
        with suppress(FileNotFoundError):  # that worker is starting
            waiting.update(waiting_calls.unanswered(WorkerSettings(view.run_dir.path, index, 0).pending).values())
    found = reports(view.run_dir.state)
    found += [
        (number, slow_paths.WAITING_THREADS)
        for number, threads in waiting.items()
        if threads >= slow_paths.MANY_WAITING_THREADS
    ]
    names = {entry.number: entry.identity.name or f"program {entry.number}" for entry in view.entries}
    named = [(names[number], path) for number, path in found if number in names]
    return slow_paths.warnings(named, has_reader=view.why_no_epoll_reader is None)
