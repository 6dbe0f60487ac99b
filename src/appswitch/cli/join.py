"""`appswitch join`: make a running switch a member of a cluster."""

from __future__ import annotations

import os
from dataclasses import replace

from appswitch.cli.ask import switch
from appswitch.cli.config import CONFIG, collect
from appswitch.cli.main import tell
from appswitch.cli.options import RUN_DIR, Command, UsageError, Values
from appswitch.cli.settings.sources import NODE_OPTIONS


def main(values: Values) -> int:
    if len(values.words) != 1:
        raise UsageError("give one token, as printed by `appswitch token`")
    wish = replace(collect(values, os.environ, os.geteuid()).wish(), token=values.words[0])
    with switch(values, own=True) as connection:
        found = connection.request({"op": "join", "cluster": wish.document()})["result"]
    line = f"This host is {found['name']} in the cluster {found['label']}."
    return tell(" ".join([line, *filter(None, [found.get("remark")])]))


COMMAND = Command(
    "join",
    "[OPTIONS] TOKEN",
    "Join the running switch to a cluster. Its programs keep running. Returns when it has joined.",
    (*NODE_OPTIONS, CONFIG, RUN_DIR),
    main,
    """
`appswitch up --join TOKEN` starts a switch as a member. The switch saves its membership in a file of mode 0600, and
`appswitch leave` removes that.""",
    words=True,
    mixed=True,
)
