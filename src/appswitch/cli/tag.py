"""`appswitch tag`: new tags for a program that runs."""

from __future__ import annotations

from contextlib import suppress

from appswitch.cli.ask import ask
from appswitch.cli.draining import name_or_address
from appswitch.cli.fanout import Fanout
from appswitch.cli.main import warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, Option, UsageError, Values
from appswitch.cli.output import printable, report
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeTags, FindHosts
from appswitch.model import app_tags
from appswitch.model.policy.groups import group_typo_warnings


def main(values: Values) -> int:
    if len(values.words) < 2:
        raise UsageError("tag takes a PROGRAM, and then KEY=VALUE to set a tag or KEY- to remove one")
    target, *words = values.words
    host, everywhere = values.one("--host"), values.flag("--all-hosts")
    if everywhere and (host is not None or target.isdecimal()):
        raise UsageError("--all-hosts takes a name or a virtual IP, and no --host")
    fanout = Fanout(values)
    if everywhere:
        name = name_or_address(target)
        found = fanout.ask_all(ChangeTags(target=name, changes=words, missing_ok=True), app_tags.split(name)[0])
        if not found and not fanout.problems:
            raise SwitchError(
                f"no program {name!r} runs on any host: `appswitch services` and `appswitch ps` list them"
            )
    else:
        found = fanout.ask([fanout.host(host)], ChangeTags(target=target, changes=words))
        if host is None and len(fanout.all) > 1:
            _warn_of_other_hosts(values, target)
    if not found:
        return fanout.report_problems()
    for sentence in group_typo_warnings(word.partition("=")[0] for word in words if "=" in word):
        warn(sentence)
    header = ("HOST", "ID", "NAME", "TAGS") if everywhere else ("ID", "NAME", "TAGS")
    shown = [row | {"name": app_tags.row_label(row), "tags": app_tags.shown_tags(row)} for row in found]
    code = report(values, found, header, [[row[column.lower()] for column in header] for row in shown])
    return max(code, fanout.report_problems())


def _warn_of_other_hosts(values: Values, target: str) -> None:
    with suppress(SwitchError):  # an older switch cannot tell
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
    words=True,
    mixed=True,
)
