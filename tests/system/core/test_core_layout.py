"""The core loads only if Python's classes are as native/core/names.h says."""

import shutil
import subprocess
import sys
from pathlib import Path

import appswitch

#: Each old name remains in use in other classes.
CHANGES = {
    "Listeners._by_cookie is missing": ("trap/listeners/listeners.py", "._by_cookie", "._renamed"),
    "Program.copy is missing": ("trap/program.py", "def copy(", "def renamed("),
    "Party.outside is not at position 6": (
        "model/policy/party.py",
        "    outside: bool",
        "    new: int = 0\n    outside: bool",
    ),
    "WaitingCall.new would be unset": (
        "trap/answering/waiting_calls.py",
        "    done: bool",
        "    new: int = 0\n    done: bool",
    ),
    "core_support.put_back is missing": ("trap/core_support.py", "put_back = ", "renamed = "),
}


def test_a_mismatch_is_reported_and_disables_the_core(tmp_path):
    package = shutil.copytree(Path(appswitch.__file__).parent, tmp_path / "appswitch")
    command = [sys.executable, "-c", "from appswitch.trap import core; print(core.unavailable_reason())"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "None\n"
    for file, old, new in CHANGES.values():
        (package / file).write_text((package / file).read_text().replace(old, new))
    reason = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert [problem for problem in CHANGES if problem not in reason] == []
