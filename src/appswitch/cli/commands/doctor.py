"""`appswitch doctor`: runs the checks in `checks/`, and prints each finding with its fix."""

import os
from collections.abc import Iterator

from appswitch.cli.ask import ask, check_answering
from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, end_to_end, engines, from_message, host, network
from appswitch.cli.checks.health import health
from appswitch.cli.checks.unreachable import unreachable
from appswitch.cli.main import disable_features
from appswitch.cli.output.formatting import report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Values
from appswitch.cli.settings import sources, startup
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetStatus, ListMembers, ListServices
from appswitch.launch import confine

#: The name of each function is the `check` value in the output.
_CHECKS = (
    host.kernel,
    host.generators,
    host.epolls,
    host.permissions,
    host.switch,
    health,
    end_to_end.run,
    host.disk,
    host.policy,
    engines.containers,
    engines.labels,
    network.resolver,
    network.addresses,
    network.ports,
    network.tunnel,
    network.firewall,
    host.programs,
    unreachable,
)


def main(values: Values) -> int:
    if confine.is_nested():
        raise SwitchError("a program under AppSwitch does not see the host's network: run `appswitch doctor` outside")
    disable_features()
    findings = list(_run_checks(values))
    rows = []
    for check, finding in findings:
        rows.append((check, finding.state, finding.text))
        if finding.fix:
            rows.append((" ", "fix", finding.fix))
    # "mend" is the documented JSON key for the fix.
    document = [{"check": check, "state": state, "text": text, "mend": fix} for check, (state, text, fix) in findings]
    exit_code = report(values, document, ("CHECK", "STATE", "VALUE"), rows)
    return exit_code or int(any(finding.state == PROBLEM for _, finding in findings))


def _run_checks(values: Values) -> Iterator[tuple[str, Finding]]:
    """Gather the settings and the switch's state, run all checks, and yield each finding with its check's name."""
    uid, option = os.geteuid(), values.one("--run-dir")
    facts = HostFacts(uid, client.run_dir_for(option, os.environ, uid))
    try:
        settings = sources.collect(values, os.environ, uid)
        startup.check_interfaces(settings)
        facts = facts._replace(settings=settings)
        yield "settings", Finding(OK, "they are valid")
    except SwitchError as error:
        yield "settings", Finding(PROBLEM, str(error), "correct it; `appswitch config --help` explains the settings")
    try:
        if (connection := client.find(option, os.environ, uid)) is not None:
            connection.close()
            check_answering(values)
            status, members, services = (ask(values, query) for query in (GetStatus(), ListMembers(), ListServices()))
            facts = facts._replace(run_dir=connection.run_dir, status=status, members=members, services=services)
    except SwitchError as error:
        yield "switch", from_message(PROBLEM, error)
    for check in _CHECKS:
        try:
            for finding in check(facts):
                yield check.__name__, finding
        except (OSError, SwitchError) as error:
            yield check.__name__, Finding(NOTE, f"this cannot be checked: {error}")


COMMAND = Command(
    "doctor",
    "[OPTIONS]",
    "Diagnose this host and its connectivity to other members, and say how to fix each problem.",
    (sources.CONFIG, OUTPUT, RUN_DIR),
    main,
    f"""
It runs a test program that makes a connection. If no switch is up, it starts a temporary one and removes it again.
It asks each process of the switch whether it works, and repeats the problems and warnings of `appswitch status`.
It also checks the settings, the kernel, trap generators, the epoll reader, permissions, disk space, the policy,
container runtimes and labels, addresses, ports, the sources in nsswitch.conf, and commands that need privileges, such
as snaps. A problem stops something from working; a note is for your information.

It sends one query to each of the host's DNS servers. In a cluster it tests up to {network.MAX_PROBED_MEMBERS} members
by connecting to the gossip port and to one service's port, with a timeout of {network.PROBE_TIMEOUT} seconds. The
member may count that as an unauthenticated connection. UDP between members is not tested. Run it on both hosts,
because a firewall may block only one direction.

Exit code: 1 when there is a problem, else 0.
JSON: [{{check, state: ok | note | problem, text, mend (the fix, or null)}}].""",
)
