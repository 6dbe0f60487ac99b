"""`appswitch tag`: new tags for a program that runs."""

from __future__ import annotations

from appswitch.cli.ask import ask
from appswitch.cli.main import warn
from appswitch.cli.options import OUTPUT, RUN_DIR, Command, UsageError, Values
from appswitch.cli.output import report
from appswitch.model.policy import slips


def main(values: Values) -> int:
    if len(values.words) < 2:
        raise UsageError("tag takes a PROGRAM, and then KEY=VALUE to set a tag or KEY- to remove one")
    target, *words = values.words
    found = ask(values, {"op": "tag", "target": target, "changes": words})
    for sentence in slips(word.partition("=")[0] for word in words if "=" in word):
        warn(sentence)
    return report(values, found, ("ID", "NAME", "TAGS"), [(row["id"], row["name"], row["tags"]) for row in found])


COMMAND = Command(
    "tag",
    "[OPTIONS] PROGRAM KEY=VALUE|KEY- ...",
    "Change the tags of a program of this host while it runs. New connections go by them, on all hosts.",
    (OUTPUT, RUN_DIR),
    main,
    """
PROGRAM is an id of `appswitch ps`, or a name or virtual IP: then all programs of this host that have it. KEY=VALUE
replaces the key's values; give a key twice for two values. KEY- removes it. Open connections stay.
A program's owner, root and the switch's user may do this.

JSON: [{id, name, tags: [text]}].""",
    words=True,
    mixed=True,
)
