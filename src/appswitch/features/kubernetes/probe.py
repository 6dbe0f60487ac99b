"""The DaemonSet's probes: python3 -m appswitch.features.kubernetes.probe ready|alive FILE.

A container's process rewrites its status file every second or so, with the time and its current problem, if any.
A problem fails `ready`. It also fails `alive` if it is marked as one that a restart cures.
The kubelet starts this module often, so it imports almost nothing.

`ready` fails only for faults of the node itself, such as a router process that cannot start. Neither probe fails
because another node has failed. Once the agent has synced, neither fails during an outage of the API server.
"""

import os
import sys
import time

#: Seconds after which a status is outdated. A request to the switch may block its writer for 20.
MAX_AGE = 30
_NEEDS_RESTART = "!"


def write_status(path: str, problem: str, *, needs_restart: bool = False) -> None:
    """Replace the status file. Raises OSError."""
    with open(f"{path}.new", "w", encoding="utf-8", errors="replace") as file:
        file.write(f"{time.monotonic()}{_NEEDS_RESTART * needs_restart} {problem}")
    os.replace(f"{path}.new", path)


def failure(kind: str, status: str, now: float) -> str:
    """Return why the probe fails, or "". Both kinds need a recent status."""
    written_at, _, problem = status.partition(" ")
    if (age := now - float(written_at.removesuffix(_NEEDS_RESTART))) > MAX_AGE:
        return f"no progress for {age:.0f} s" + (f", after: {problem}" if problem else "")
    return problem if kind == "ready" or written_at.endswith(_NEEDS_RESTART) else ""


def is_agent_ready(now: float, lease_ends_at: float, *, is_api_current: bool) -> bool:
    """Return whether the switch has the agent's report, or has had one and lacks it only for an API server's outage.

    `lease_ends_at` is 0 before the first report. The lease counts rather than the connection, because in a rollout two
    agents take that from each other.
    """
    return now < lease_ends_at or (lease_ends_at > 0 and not is_api_current)


def main(kind: str, path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return failure(kind, file.read(), time.monotonic())
    except FileNotFoundError:
        return "still starting: see the container's log"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) or 0)
