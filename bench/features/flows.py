"""Measures what it costs to record a connection for `appswitch flows`: `python -m bench.features.flows`.

The cost is below the noise between runs, so the recording and its clock reads are timed alone, in a loop.
"""

import sys
import sysconfig
import tempfile
import time
import timeit
from pathlib import Path
from statistics import median

from appswitch.linux.events import clock
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.table.telemetry.flows import Recorder

from ..harness import machine
from ..harness.paths import PROGRAMS
from ..harness.procs import Procs
from ..harness.switch import Switch
from ..host.transactions import parse

ROUNDS, CONNECTS, RECORDS, PORT, CPU = 5, 3000, 100_000, 7000, 0
PEER = sys.executable, "-I", str(PROGRAMS / "peer.py")


def time_python_recorder(folder: str) -> float:
    """Return the CPU nanoseconds that the Python recorder takes per flow."""
    vip = bytes(16)
    row = Service(vip, PORT, 1, 1, "db", (), vip, False, "", ("", 0), "", "", 0, 0, 0)
    reach = Reach([row], vip, vip, Party("web"), [Verdict(True, "")])
    names = {"flows": Recorder(folder), "reach": reach, "row": row, "clock": clock}
    statement = "flows.reached(1, reach, row, 'unix', clock.now())"
    return timeit.timeit(statement, timer=time.process_time_ns, number=RECORDS, globals=names) / RECORDS


def main() -> None:
    print(", ".join(machine.describe().values()))
    print("| | connection | recording | share |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder, Procs() as procs:
        loop, source = f"{folder}/flows", str(PROGRAMS / "flows.c")
        # Python's symbols may stay unresolved, because the loop never calls into Python.
        flags = "-O2", "-static", f"-I{sysconfig.get_path('include')}", "-Wl,--unresolved-symbols=ignore-all"
        procs.run(["cc", *flags, "-o", loop, source])
        for label, without in (("compiled core", ""), ("Python alone", "core")):
            with Switch(Path(folder, f"run{without}"), CPU, without) as switch:
                server = switch.run(*PEER, "server", "0.0.0.0", str(PORT), "blocking", name="db")
                switch.wait_service("db", procs.spawn(server, env=switch.env, cpu=CPU))
                client = switch.run(*PEER, "client", "db", str(PORT), "100", str(CONNECTS), name="web")
                connections, records = [], []
                for _ in range(ROUNDS):
                    connections.append(parse(procs.run(client, env=switch.env, cpu=CPU)).median)
                    records.append(time_python_recorder(folder) if without else float(procs.run([loop], cpu=CPU)))
            connection_us, record_ns = median(connections), median(records)
            print(f"| {label} | {connection_us:.0f} µs | {record_ns:.0f} ns | {record_ns / connection_us / 10:.2f} % |")


if __name__ == "__main__":
    main()
