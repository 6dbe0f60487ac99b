"""`appswitch tag`: changes the tags (KEY=VALUE labels that policies match) of running programs, on one or all hosts."""

from contextlib import suppress

from appswitch.cli.ask import ask
from appswitch.cli.draining import name_or_address
from appswitch.cli.fanout import Fanout
from appswitch.cli.main import warn
from appswitch.cli.output.formatting import printable, report
from appswitch.cli.parsing.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeTags, FindHosts
from appswitch.model.apps import app_tags
from appswitch.model.policy.groups import group_typo_warnings


def main(values: Values) -> int:
    if len(values.args) < 2:
        raise UsageError("tag takes a PROGRAM, and then KEY=VALUE to set a tag or KEY- to remove one")
    target, *changes = values.args
    host, everywhere = values.one("--host"), values.flag("--all-hosts")
    if everywhere and (host is not None or target.isdecimal()):
        raise UsageError("--all-hosts takes a name or a virtual IP, and no --host")
    fanout = Fanout(values)
    if everywhere:
        name = name_or_address(target)
        rows = fanout.ask_all(ChangeTags(target=name, changes=changes, missing_ok=True), app_tags.split(name)[0])
        if not rows and not fanout.problems:
            raise SwitchError(
                f"no program {name!r} runs on any host: `appswitch services` and `appswitch ps` list them"
            )
    else:
        rows = fanout.ask([fanout.resolve_host(host)], ChangeTags(target=target, changes=changes))
        if host is None and len(fanout.all_hosts) > 1:
            _warn_of_other_hosts(values, target)
    if not rows:
        return fanout.report_problems()
    for warning in group_typo_warnings(change.partition("=")[0] for change in changes if "=" in change):
        warn(warning)
    header = ("HOST", "ID", "NAME", "TAGS") if everywhere else ("ID", "NAME", "TAGS")
    table_rows = [row | {"name": app_tags.row_label(row), "tags": app_tags.visible_tags(row)} for row in rows]
    code = report(values, rows, header, [[row[column.lower()] for column in header] for row in table_rows])
    return max(code, fanout.report_problems())


def _warn_of_other_hosts(values: Values, target: str) -> None:
    """Warn if the target also runs on other hosts, where its tags have not changed."""
    with suppress(SwitchError):  # the tags have changed, and this is only a warning
        if hosts := ask(values, FindHosts(name=target.lower())):
            warn(printable(f"{target} keeps its tags on {', '.join(hosts)}: add --all-hosts to change them there"))


COMMAND = Command(
    "tag",
    "[OPTIONS] PROGRAM KEY=VALUE|KEY- ...",
    "Change the tags of a program while it runs. They apply to new connections on all hosts.",
    (
        Option("--host", "HOST", "on this member of the cluster instead of this host"),
        Option("--all-hosts", "", "on all hosts; the exit code is 1 if one is not reached"),
        OUTPUT,
        RUN_DIR,
    ),
    main,
    """
PROGRAM is an ID from `appswitch ps`, or a name, part or virtual IP, which means all such programs on this host.
KEY=VALUE replaces the key's values; repeat the key for several values. KEY- removes it. Open connections stay.
Only the program's owner, root and the switch's user may do this.

JSON: [{host (null outside a cluster), id, name, part, tags: [text]}].""",
    takes_args=True,
)
