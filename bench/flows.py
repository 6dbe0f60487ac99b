"""What recording a flow costs a connection: `python -m bench.flows`.

Two runs of connections differ by more than that. So the recording is timed alone, in a loop, with its clock readings.
"""

from __future__ import annotations

import sys
import sysconfig
import tempfile
import time
import timeit
from pathlib import Path
from statistics import median

from appswitch.linux import clock
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party
from appswitch.model.routing.decision import Reach
from appswitch.model.service import Service
from appswitch.table.flows import Recorder

from . import machine
from .procs import Procs
from .switch import Switch
from .transactions import parse

ROUNDS, CONNECTS, RECORDS, PORT, CPU = 5, 3000, 100_000, 7000, 0
PEER = sys.executable, "-I", str(Path(__file__).with_name("peer.py"))


def in_python(place: str) -> float:
    """Nanoseconds."""
    vip = bytes(16)
    row = Service(vip, PORT, 1, 1, "db", (), vip, False, "", ("", 0), "", "", 0, 0, 0)
    reach = Reach([row], vip, vip, Party("web"), [Verdict(True, "")])
    names = {"flows": Recorder(place), "reach": reach, "row": row, "clock": clock}
    statement = "flows.reached(1, reach, row, 'unix', clock.now())"
    return timeit.timeit(statement, timer=time.process_time_ns, number=RECORDS, globals=names) / RECORDS


def main() -> None:
    print(", ".join(machine.describe().values()))
    print("| | connection | recording | share |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as place, Procs() as procs:
        loop, source = f"{place}/flows", str(Path(__file__).with_suffix(".c"))
        # The loop never comes to the calls into Python.
        flags = "-O2", "-static", f"-I{sysconfig.get_path('include')}", "-Wl,--unresolved-symbols=ignore-all"
        procs.run(["cc", *flags, "-o", loop, source])
        for label, without in (("compiled core", ""), ("Python alone", "core")):
            with Switch(procs, Path(place, f"run{without}"), CPU, without) as switch:
                server = switch.run(*PEER, "server", "0.0.0.0", str(PORT), "blocking", name="db")
                switch.wait_service("db", procs.spawn(server, env=switch.env, cpu=CPU))
                client = switch.run(*PEER, "client", "db", str(PORT), "100", str(CONNECTS), name="web")
                connections, records = [], []
                for _ in range(ROUNDS):
                    connections.append(parse(procs.run(client, env=switch.env, cpu=CPU)).median)
                    records.append(in_python(place) if without else float(procs.run([loop], cpu=CPU)))
            whole, part = median(connections), median(records)
            print(f"| {label} | {whole:.0f} µs | {part:.0f} ns | {part / whole / 10:.2f} % |")


if __name__ == "__main__":
    main()
