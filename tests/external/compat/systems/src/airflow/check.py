"""check.py WORKERS: runs the workflow until so many workers have had a task. Each task must succeed, and have its log.

The API server fetches a log from the worker that has announced its hostname, so a log shows that this leads there.
"""

import json
import sys
import time
from pathlib import Path
from urllib.parse import quote

import requests

SERVER = "http://localhost:8080"
WORKFLOW = f"{SERVER}/api/v2/dags/cubes"
RESULTS = {"cube_1": 1, "cube_2": 8, "cube_3": 27, "cube_4": 64, "total": 100}
#: Seconds for the whole check. Airflow queues a task again after 600 s, which would hide a worker that hangs.
TIMEOUT = 180

deadline = time.monotonic() + TIMEOUT
session = requests.Session()


def call(method, url, **body):
    response = session.request(method, url, json=body or None, timeout=60)
    response.raise_for_status()
    return response.json()


def wait_until(is_done, describe):
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"after {TIMEOUT} s, {describe()}")
        time.sleep(2)


def run_workflow():
    """Run the workflow once, and return the hostnames of its tasks."""
    run = f"{WORKFLOW}/dagRuns/" + quote(call("POST", f"{WORKFLOW}/dagRuns", logical_date=None)["dag_run_id"])

    def tasks():
        return call("GET", f"{run}/taskInstances")["task_instances"]

    def states():
        return {task["task_id"]: task["state"] for task in tasks()}

    wait_until(lambda: call("GET", run)["state"] in ("success", "failed"), lambda: f"the tasks are {states()}")
    if states() != dict.fromkeys(RESULTS, "success"):
        sys.exit(f"the tasks are {states()}")
    for name, result in RESULTS.items():
        if f"The result is {result}." not in (log := json.dumps(call("GET", f"{run}/taskInstances/{name}/logs/1"))):
            sys.exit(f"the log of {name} lacks its result: {log[:1000]}")
    return {task["hostname"] for task in tasks()}


password = json.loads(Path("simple_auth_manager_passwords.json.generated").read_text())["admin"]
token = call("POST", f"{SERVER}/auth/token", username="admin", password=password)["access_token"]
session.headers["Authorization"] = f"Bearer {token}"
wait_until(lambda: session.get(WORKFLOW, timeout=60).ok, lambda: "the workflow is still unknown")
workers = set()
wait_until(
    lambda: workers.update(run_workflow()) or len(workers) == int(sys.argv[1]),
    lambda: f"the tasks have run on {sorted(workers)}",
)
