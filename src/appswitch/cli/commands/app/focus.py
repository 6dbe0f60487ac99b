"""`appswitch app focus`: chooses the copy (one running application) that the host's plain `localhost` leads to."""

from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.copy.locate import Locator
from appswitch.app.parts import readiness
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_status, warn
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import SetFocus
from appswitch.model.apps.url_names import SUFFIX, url_label


def focus(values: Values, args: list[str]) -> int:
    """Focus the named copy or this folder's, and list the ports of the host that lead to it."""
    if len(args) > 1 or (args and values.flag("--as")):
        raise UsageError("give one copy: appswitch app focus [NAME]")
    locator = Locator(arguments.parse(values))
    run = _named(locator.copies, args[0]) if args else locator.run()
    try:
        is_running = bool(readiness.observe(run.run_dir, run.digest).own_programs(run.digest))
    except SwitchError:  # no switch is up
        is_running = False
    if not is_running and not run.state.has_runner():
        raise SwitchError(f"{locator.copies.not_running_message(run.name)}: start it with `appswitch app up`")
    try:
        client.request(run.run_dir, SetFocus(file=run.digest, forward=not values.flag("--no-forward")))
    except client.Refused as refusal:
        raise SwitchError(f"cannot focus {run.name}: {refusal}") from None
    observed = readiness.observe(run.run_dir, run.digest)
    programs = observed.own_programs(run.digest)
    ports = sorted({(port, program.label or "") for program in programs for port in program.localhost or ()})
    if values.one("--output") == "json":
        rows = [{"app": run.name, "port": port, "name": label, "problem": None} for port, label in ports]
        rows += [{"app": run.name, "port": port, "name": None, "problem": why} for port, why in observed.taken]
        return report(values, rows, [], [])
    print_status(f"{run.name} has the focus")
    for port, label in ports:
        print_status(f"localhost:{port:<5}  {label}")
    warn_of_taken_ports(run.name, observed)
    return 0


def warn_of_taken_ports(name: str, observed: readiness.Observation) -> None:
    for port, why in observed.taken:
        warn(f"port {port} does not lead to {name}, because {why}")
    if observed.taken:
        warn(f"free such a port and run `appswitch app focus {name}`, or connect from inside with `appswitch app run`")


def _named(copies: UserCopies, text: str) -> Run:
    """Find a running copy by its name or by its URL's, from any folder. Raises SwitchError if there is none."""
    name = text.strip().lower().removeprefix("http://").partition(SUFFIX)[0]
    live = copies.live_runs()
    matches = [each for each in live if each.name == name]
    matches = matches or [each for each in live if url_label(each.name) == name]
    if len(matches) == 1:
        return matches[0]
    if not live:
        raise SwitchError(f"no copy called {text[:80]!r} is running: start it with `appswitch app up`")
    problem = f"{text[:80]!r} is ambiguous" if matches else f"no copy called {text[:80]!r} is running"
    raise SwitchError(f"{problem}: choose one of {', '.join(run.name for run in (matches or live)[:30])}")
