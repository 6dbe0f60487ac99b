"""The check of `appswitch doctor` for switches that have lost their run directory."""

from collections.abc import Iterator

from appswitch.cli.checks import PROBLEM, Finding, HostFacts
from appswitch.control import paths
from appswitch.switch import unreachable as unreachable_switches


def unreachable(facts: HostFacts) -> Iterator[Finding]:
    """Check for an earlier switch of this run directory, or of a default one, that no command can reach."""
    run_dirs = [facts.run_dir]
    if facts.run_dir in (defaults := paths.default_run_dirs(facts.uid)):
        run_dirs = defaults
    for switch in unreachable_switches.find():
        if any(map(switch.run_dir.is_same, run_dirs)):
            ports = ", ".join(map(str, sorted(switch.ports)))
            yield Finding(
                PROBLEM,
                f"a switch (pid {switch.pid}) cannot be reached, because {switch.run_dir.control} was removed, as "
                "happens at a logout" + (f"; it still listens on {ports}" if ports else ""),
                f"run `appswitch app up` for each application; or stop it with `kill {switch.pid}`, and restart its "
                "programs",
            )
