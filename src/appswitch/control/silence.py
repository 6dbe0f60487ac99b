"""Explains why a switch does not answer. Its supervisor cannot say so itself, so this inspects it from outside."""

from appswitch.control.paths import RunDir
from appswitch.linux.process import procfs, vitals
from appswitch.model import switch_health


def supervisor_pid(run_dir: RunDir) -> int:
    """Return the process ID of the running supervisor, or 0 if there is none or this user may not know it."""
    text = procfs.read_text(run_dir.lock).strip()
    return int(text) if text.isdigit() and procfs.process_name(int(text)) == "appswitch-sup" else 0


def cause(run_dir: RunDir) -> str | None:
    """Return what is wrong with a supervisor that has not answered, and the remedy."""
    if not (pid := supervisor_pid(run_dir)):
        return None
    facts = switch_health.ProcessFacts(
        "supervisor",
        pid,
        silent_for=switch_health.ANSWER_TIMEOUT,
        is_stopped=vitals.is_stopped(pid),
        lacks_descriptors=not vitals.could_open(pid, switch_health.MIN_FREE_DESCRIPTORS),
    )
    problem = switch_health.process_problem(facts)
    return problem and problem.text
