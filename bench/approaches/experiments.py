"""The experiments that compare the networking approaches. The same code runs for every approach.

Before a move, the new namespace is prepared. Creating and deleting a namespace count as one command each. Routes, NAT
and HAProxy would need more commands for each further host with clients. wrk resolves a name only once.

Real systems also combine approaches: Kubernetes puts NAT on top of routed addresses or an overlay, which preserves the
caller's address.
"""

import math
import time

from ..harness.lab import Lab
from ..harness.procs import Unavailable, brief, until
from ..host import web
from ..report import approaches as report
from . import answers
from .approach import NEIGHBOUR, WEB
from .deployment import LARGE, Deployment, await_answers


def speed(lab: Lab, deployment: Deployment, cell: str) -> float:
    """Run wrk once, and return either the Gbit/s of the large file or the new connections per second."""
    endpoint = deployment.approach.endpoint(WEB)
    if cell == report.RATE:
        return web.parse(deployment.run_client(web.wrk(lab, endpoint, keep_alive=False)))
    requests = web.parse(deployment.run_client(web.wrk(lab, f"{endpoint}/{LARGE}", keep_alive=True)))
    return requests * (report.LARGE_MIB << 20) * 8 / 1e9


def sharing(deployment: Deployment) -> dict[str, list[float]]:
    """Test whether a second service can listen on the same host and port, with a client reaching both."""
    neighbour = deployment.prepare(NEIGHBOUR, deployment.instance.place.host)
    server = deployment.start(neighbour)

    def conflict() -> bool:
        return "Address already in use" in server.errors()

    try:
        with deployment.polling(NEIGHBOUR) as poller:
            until(lambda: conflict() or await_answers(poller, neighbour, 0), "an answer of the second service")
        deployment.ask(deployment.instance)
        return {report.SHARED: [float(not conflict())]}
    finally:
        server.stop()
        deployment.approach.release(neighbour.place)


def caller(deployment: Deployment) -> dict[str, list[float]]:
    """Test whether the server can distinguish two applications on one host by their addresses."""
    first, second = (deployment.ask(deployment.instance, client) for client in range(2))
    return {report.IDENTIFIED: [float(answers.distinguishable(first, second))]}


def moves(deployment: Deployment, times: int) -> dict[str, list[float]]:
    """Move the service back and forth while a client polls it. Stop at the first move without a recovery."""
    samples: dict[str, list[float]] = {cell: [] for cell in report.CASES[report.MOVE]}
    steps = deployment.bed.steps
    with deployment.polling(WEB) as poller:
        deployment.require_answers(poller, deployment.instance)
        for number in range(times):
            # Without a varying pause, each move would come just after a cache was refreshed: its worst case.
            time.sleep(report.TTL * number / times)
            old, before = deployment.instance, len(steps)
            deployment.move()
            await_answers(poller, deployment.instance, report.RECOVERY_SECONDS)
            if deployment.server.returncode is not None:
                raise Unavailable(f"nginx did not start on the other host: {brief(deployment.server.errors())}")
            seconds = answers.outage(answers.parse(poller.output()), old.label, deployment.instance.label)
            samples[report.OUTAGE].append(seconds * 1000)
            samples[report.COMMANDS].append(len(steps) - before)
            samples[report.HOSTS].append(len(set(steps[before:])))
            if math.isinf(seconds):
                break
    return samples
