"""The first task of docs/guides/policy.md, with its commands as they are printed."""

import re
from pathlib import Path

import pytest

from support.modes import possible
from support.needs import need
from support.switch import PATH

pytestmark = [pytest.mark.slow, pytest.mark.security]

PAGE = (Path(__file__).parents[3] / "docs/guides/policy.md").read_text()
TASK = PAGE.split("\n## ")[1]


@pytest.mark.parametrize(
    "mode", [mode for mode in possible() if mode.switch_owner == mode.program_owner], ids=str, indirect=True
)
def test_the_guides_policy_protects_two_services(new_switch, appswitch_command):
    need("curl")
    switch = new_switch()
    if not switch.virtual:
        pytest.skip("the guide is about AppSwitch itself")
    script = 'set -e; folder=$(mktemp -d); cd "$folder"; trap \'rm -r "$folder"\' EXIT\n'
    for language, text in re.findall(r"(?ms)^```(\w+)\n(.*?)^```$", TASK):
        if language == "toml":
            script += f"cat >policy.toml <<'END'\n{text}END\n"
        elif language == "sh":
            script += re.sub(r"# is denied", "|| echo curl-failed", text)
    owner = switch.mode.program_owner
    path = f"{appswitch_command(owner).parent}:{PATH}"
    shell = switch.start(["bash", "-c", script + "wait; appswitch down"], "shell", owner, env={"PATH": path})
    assert shell.wait() == 0, str(shell)
    assert shell.output().count("Hello\n") == 2
    assert re.search(r"curl-failed\n.*\n.* guest +\d+ +db ", shell.output()), str(shell)
