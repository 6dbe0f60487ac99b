"""`appswitch wait`: waits until services are up, for shell scripts."""

import os
import time
from collections.abc import Sequence

from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ListPrograms, ListServices
from appswitch.model.serving import awaited_service
from appswitch.model.serving.awaited_service import AwaitedService

_DEFAULT_TIMEOUT, _MAX_TIMEOUT = 60.0, 366 * 86400.0
#: The seconds between two polls grow from the first value to the second.
_MIN_INTERVAL, _MAX_INTERVAL = 0.02, 0.25


def main(values: Values) -> int:
    if not values.args:
        raise UsageError("wait takes a NAME or NAME:PORT")
    try:
        services = [awaited_service.parse(text) for text in values.args]
    except ValueError as error:
        raise UsageError(str(error)) from None
    timeout = values.seconds("--timeout", _DEFAULT_TIMEOUT, _MAX_TIMEOUT)
    deadline, interval = time.monotonic() + timeout, _MIN_INTERVAL
    while reasons := _reasons(values.one("--run-dir"), services):
        if (remaining := deadline - time.monotonic()) <= 0:
            for service, reason in reasons.items():
                print_stderr(f"{service.text} is not up after {timeout:g}s: {reason}")
            return 1
        time.sleep(min(interval, remaining))
        interval = min(interval * 1.5, _MAX_INTERVAL)
    return 0


def _reasons(run_dir: str | None, services: Sequence[AwaitedService]) -> dict[AwaitedService, str]:
    """Return why each service is not up. A missing switch is a reason too, because `run &` may be starting one."""
    uid = os.geteuid()
    if (connection := client.find(run_dir, os.environ, uid)) is None:
        place = client.run_dir_for(run_dir, os.environ, uid)
        return dict.fromkeys(services, f"no switch is up in {place}; start the service with `appswitch run --name`")
    try:
        with connection:
            instances = connection.request(ListServices())["result"]
        if not (missing := [service for service in services if not service.is_up(instances)]):
            return {}
        programs = client.request(connection.run_dir, ListPrograms())["result"]
    except SwitchError as error:  # the switch may be restarting
        return dict.fromkeys(services, str(error))
    return {service: service.reason(instances, programs) for service in missing}


COMMAND = Command(
    "wait",
    "[OPTIONS] NAME[:PORT]...",
    "Wait until these services are up, on any host.",
    (Option("--timeout", "TIME", f"how long to wait; 0 checks once (default: {_DEFAULT_TIMEOUT:g}s)"), RUN_DIR),
    main,
    """
A service is up when one of its instances listens, passes its health check if it has one, and is not drained. NAME is a
name, a hostname, a virtual IP, or a part such as shop/api. Without a PORT, any TCP port counts, and any UDP port below
32768. A listener on loopback counts only for a part, because the parts of an application meet there.

It connects to nothing, so it does not tell whether the policy admits a client: `appswitch resolve` does. It also waits
for the switch, and starts none.

Exit code: 0 when all are up; 1 after the timeout, with the reason for each.""",
    takes_args=True,
)
