"""Each option of the table acts on a listener as it does natively, whether it is set before or after listen()."""

import json
import subprocess

import pytest

from appswitch.model.serving.listener_option_table import BY_KEY, PASSED
from support import modes
from support.needs import need
from support.program import DEADLINE

pytestmark = pytest.mark.slow

OPTIONS = json.dumps({option.name: key for key, option in BY_KEY.items()})
_NATIVE = 'ip link set lo up; "$1" "$2" call & exec "$@"'


@pytest.fixture(scope="module")
def natively(python, scenes):
    if modes.MYSELF.uid != 0:
        pytest.skip("a native listener has the same privileges as the program only for root")
    need("ip")
    command = [need("unshare"), "--net", "sh", "-ec", _NATIVE, "sh", python, scenes / "listener_options.py", OPTIONS]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=DEADLINE, check=True).stdout)


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_options_are_as_natively_unless_the_table_has_a_difference(switch, natively, python, scenes):
    script = scenes / "listener_options.py"
    client = switch.run([python, script, "call"], name="web")
    seen = json.loads(switch.check([python, script, OPTIONS], name="web", status=0).stdout)
    client.wait()
    alike = [option.name for option in BY_KEY.values() if not option.difference]
    assert {name: seen[name] for name in alike} == {name: natively[name] for name in alike}
    inherited = [option for option in BY_KEY.values() if _is_inherited(natively[option.name])]
    assert len(inherited) > 80
    assert [each.name for each in inherited if "inherit" in each.difference and _is_inherited(seen[each.name])] == []


def test_the_table_says_which_options_the_kernel_passes_on(natively):
    plain = [option for option in BY_KEY.values() if not option.difference and PASSED not in option.traits]
    assert [option.name for option in plain if _is_inherited(natively[option.name])] == []


def _is_inherited(trials):
    """Return whether setting the option has changed what the accepted socket reports."""
    _, _, default = trials["never"]
    return any(result == "set" and accepted != default for result, _, accepted in trials.values())
