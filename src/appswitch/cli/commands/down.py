"""`appswitch down`: stops the switch (the per-host daemon), and reports any programs that keep running."""

import os

from appswitch.cli.ask import connect_switch
from appswitch.cli.main import print_status
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, Values
from appswitch.control.errors import SwitchError
from appswitch.control.requests import StopSwitch


def main(values: Values) -> int:
    may_abandon = values.flag("--abandon")
    with connect_switch(values, own=True, advice="there is nothing to stop") as connection:
        reply = connection.request(
            StopSwitch(force=values.flag("--force") or may_abandon, require_standby=not may_abandon)
        )
        try:
            connection.wait_closed()
        except TimeoutError:
            raise SwitchError(f"the switch does not stop: see {connection.run_dir.log}") from None
    if not (remaining := reply["programs"]):
        return print_status("The switch is down.")
    programs_run, them = ("programs run", "them") if remaining > 1 else ("program runs", "it")
    message = f"The switch is down; {remaining} {programs_run} on without network."
    if os.path.isdir(connection.run_dir.standby):
        return print_status(
            f"{message} The next `appswitch up` adopts {them}. An older version may not, so stop {them} before you "
            "downgrade."
        )
    return print_status(f"{message} No switch can adopt {them}, and servers may spin: see {connection.run_dir}.log.")


COMMAND = Command(
    "down",
    "[OPTIONS]",
    "Stop the switch: your own, or the one in --run-dir. Fails while programs are running under it.",
    (
        Option("--force", "", "stop it even while programs are running"),
        Option("--abandon", "", "like --force, even if the next switch cannot adopt the programs"),
        RUN_DIR,
    ),
    main,
    """
--force does not stop any program. Running programs lose their network: open connections stay open, servers wait for
clients, new connections are refused, and published ports are closed.
One standby process remains until the last program exits, or until the next switch in this run directory adopts the
programs, with its own policy and any --egress given. This needs a few MiB of free space beside the run directory.
Without it, --force fails and stops nothing.
An older version may be unable to adopt them, so stop all programs before you downgrade.
The switch's log is kept as RUN_DIR.log.""",
    common_options="--force --run-dir",
)
