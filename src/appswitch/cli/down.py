"""`appswitch down`: end the switch."""

from __future__ import annotations

import os

from appswitch.cli.ask import switch
from appswitch.cli.main import tell
from appswitch.cli.options import RUN_DIR, Command, Option, Values
from appswitch.switch.paths import SwitchError


def main(values: Values) -> int:
    with switch(values, own=True) as connection:
        reply = connection.request({"op": "down", "force": values.flag("--force")})
        try:
            connection.wait_end()
        except TimeoutError:
            raise SwitchError(f"the switch does not end: see {connection.run_dir.log}") from None
    left = reply["programs"]
    if left:
        line = f"The switch is down; {left} program{'s run' if left > 1 else ' runs'} on without network."
        if os.path.isdir(connection.run_dir.standby):
            line += f" The next `appswitch up` adopts {'them' if left > 1 else 'it'}."
        else:
            line += f" No switch can adopt {'them' if left > 1 else 'it'}, and servers may spin:"
            line += f" see {connection.run_dir}.log."
        return tell(line)
    return tell("The switch is down.")


COMMAND = Command(
    "down",
    "[OPTIONS]",
    "End the switch: your own, or the one named by --run-dir. Refused while programs run under it.",
    (
        Option("--force", "", "even while programs run"),
        RUN_DIR,
    ),
    main,
    """
--force ends no program. Those that run go on, but without network: open connections stay open, servers wait for
clients, new connections are refused, and published ports are closed. One standby process stays until the last program
exits, or until the next switch in this run directory adopts the programs, with its policy and any --egress given.
That takes a few MiB of free space beside the run directory.
The switch's log stays beside its run directory, as RUN_DIR.log.""",
)
