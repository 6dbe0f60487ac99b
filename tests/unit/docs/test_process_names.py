"""The manual names each of the switch's lasting processes, and every other process name is accounted for."""

import re
from pathlib import Path

from support import manual

ROOT = Path(__file__).parents[3]
#: These have the same form, but name files in memory, threads, a command and a pytest plugin.
OTHER_NAMES = {"calls", "dns", "hub", "inherited", "kept", "landlock", "launcher", "message", "report", "runc"}
OTHER_NAMES |= {"sandbox", "snapshot", "windows"}
#: These processes serve one program, container or copy. The manual describes them only as a group.
SERVING_ONE = {"app", "box", "check", "deny", "dial", "dkr", "fwd", "hosts", "init", "list", "run", "socks"}
#: These processes do one job and exit. The manual describes them only as a group.
SHORT_LIVED = {"ask", "close", "cut", "end", "etc", "files", "focus", "note", "oci", "policy", "ring", "start", "stop"}


def test_the_manual_has_the_names_of_the_source():
    source = "".join(path.read_text() for path in (ROOT / "src/appswitch").rglob("*.py"))
    in_source = set(re.findall(r'"appswitch-([a-z]+)(?:\{index\})?"', source)) - OTHER_NAMES
    in_manual = set(re.findall(r"`appswitch-([a-z]+)N?`", manual.section("reference/switch.md", "Processes")))
    assert in_manual | SERVING_ONE | SHORT_LIVED == in_source
