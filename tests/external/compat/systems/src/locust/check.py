"""check.py WORKERS: runs a load test through the master's API. Each worker must get users, and no request may fail."""

import sys
import time

import requests

MASTER = "http://localhost:8089"
WORKERS, REQUESTS, TIMEOUT = int(sys.argv[1]), 500, 120

deadline = time.monotonic() + TIMEOUT


def wait_until(condition):
    """Return the master's statistics, once they meet a condition."""
    while not condition(statistics := requests.get(f"{MASTER}/stats/requests", timeout=30).json()):
        if time.monotonic() > deadline:
            sys.exit(f"after {TIMEOUT} s, the statistics are {statistics}")
        time.sleep(1)
    return statistics


wait_until(lambda statistics: len(statistics["workers"]) == WORKERS)
requests.post(f"{MASTER}/swarm", data={"user_count": 8, "spawn_rate": 8}, timeout=30).raise_for_status()
loaded = wait_until(lambda statistics: statistics["stats"][-1]["num_requests"] >= REQUESTS)
requests.post(f"{MASTER}/stop", timeout=60).raise_for_status()
if loaded["errors"] or [worker["user_count"] for worker in loaded["workers"]] != [8 // WORKERS] * WORKERS:
    sys.exit(f"the errors are {loaded['errors']}, and the workers {loaded['workers']}")
