"""The user's PYTHON… variables reach programs, and change nothing in AppSwitch."""

import os
import sys
import sysconfig
from pathlib import Path

import pytest

from appswitch.util.installation import contents
from appswitch.util.installation.interpreter import DEBUG_VARIABLE
from support import modes
from support.released import Versions, use

pytestmark = pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str)

#: The text of a module on PYTHONPATH that takes the place of one that AppSwitch needs.
BROKEN = "raise SystemExit('PYTHONPATH was obeyed')\n"


def variables(switch, modules=("lmdb", "json")):
    (folder := switch.base / "modules").mkdir(mode=0o755)
    for name in modules:
        (folder / f"{name}.py").write_text(BROKEN)
    return {"PYTHON_LAZY_IMPORTS": "all", "PYTHONPATH": str(folder), "PYTHONOPTIMIZE": "2", DEBUG_VARIABLE: ""}


def assert_works(switch, env, entry):
    """Run a program that resolves its own name, and shows its variables."""
    script = 'getent hosts web && echo "$PYTHON_LAZY_IMPORTS $PYTHONPATH"'
    program = switch.start(
        [*entry, "run", "--name=web", "--", "sh", "-c", script], "run", switch.mode.program_owner, env
    )
    assert program.wait() == 0, program.errors()
    assert program.output().endswith(f" web.appswitch\n{env['PYTHON_LAZY_IMPORTS']} {env['PYTHONPATH']}\n")


def interpreter_of(switch):
    return str(Path(switch.command_line([])[0]).with_name("python"))


@pytest.mark.parametrize("by_script", [True, False], ids=["script", "module"])
def test_a_switch_ignores_them_from_its_start_and_after_a_restart(new_switch, by_script):
    switch = new_switch()
    env = variables(switch)
    entry = switch.command_line([])[:1] if by_script else [interpreter_of(switch), "-P", "-m", "appswitch"]
    up = switch.start([*entry, "up", *switch.mode.up_options], "up", switch.mode.switch_owner, env)
    assert up.wait() == 0, up.errors()
    assert_works(switch, env, entry)
    switch.up("--upgrade", env=env)  # the keeper executes a new interpreter
    assert_works(switch, env, entry)


@pytest.mark.slow
def test_the_debug_variable_lets_them_apply(new_switch):
    switch = new_switch()
    env = variables(switch) | {DEBUG_VARIABLE: "1"}
    assert "PYTHONPATH was obeyed" in switch.control("version", "-o", "json", env=env, status=1).stderr


@pytest.mark.slow
def test_an_installation_that_only_pythonpath_leads_to_is_still_found(new_switch):
    """As with Nix or Spack, which give each library a folder. This interpreter has none of them."""
    switch = new_switch()
    env = variables(switch, ["json"])
    env["PYTHONPATH"] += f":{contents.PATH}:{sysconfig.get_path('purelib')}"
    entry = [os.path.realpath(sys.executable), "-P", "-m", "appswitch"]
    for words in (["up", *switch.mode.up_options], ["up", "--upgrade", "--keep-settings"]):
        up = switch.start([*entry, *words], "up", modes.MYSELF, env)
        assert up.wait() == 0, up.errors()
    assert_works(switch, env, switch.command_line([])[:1])


@pytest.mark.slow
def test_the_private_switch_of_a_test_ignores_them(new_switch):
    script = "from appswitch.testing import Network\nwith Network(): pass"
    env = {"PYTHONIOENCODING": "utf-16", DEBUG_VARIABLE: ""}
    program = new_switch().start([sys.executable, "-c", script], "test", modes.MYSELF, env)
    assert program.wait() == 0


@pytest.mark.slow
def test_an_upgrade_sheds_those_that_the_previous_release_has_inherited(new_switch, appswitch_command, public):
    switch, versions = new_switch(), Versions(appswitch_command, public)
    env = variables(switch, ()) | {"PYTHON_LAZY_IMPORTS": "normal"}
    use(switch, versions.released)
    switch.up(env=env)
    use(switch, versions.today)
    Path(env["PYTHONPATH"], "lmdb.py").write_text(BROKEN)
    switch.up("--upgrade")
    assert_works(switch, env, switch.command_line([])[:1])
