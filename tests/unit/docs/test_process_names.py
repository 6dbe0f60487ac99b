"""The manual lists every name that a process of AppSwitch can have."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
#: These have the same form, but name files in memory, threads, a command and a pytest plugin.
OTHER_NAMES = {"calls", "dns", "hub", "inherited", "kept", "landlock", "launcher", "message", "report", "runc"}
OTHER_NAMES |= {"sandbox", "snapshot", "windows"}


def test_the_manual_has_the_names_of_the_source():
    source = "".join(path.read_text() for path in (ROOT / "src/appswitch").rglob("*.py"))
    in_source = set(re.findall(r'"appswitch-([a-z]+)(?:\{index\})?"', source)) - OTHER_NAMES
    section = (ROOT / "docs/reference/switch.md").read_text().partition("### Process names")[2].partition("\n#")[0]
    assert set(re.findall(r"`appswitch-([a-z]+)N?`", section)) == in_source
