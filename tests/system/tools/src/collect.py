"""Reads a JSON list of pytest's command lines, and prints the tests that each one selects.

One process does all collections, so that it imports the tests only once.
"""

import contextlib
import json
import sys

import pytest

selections = []


class Recorder:
    def pytest_collection_finish(self, session):
        # pytest escapes some ids once more in each collection.
        selections.append([item.nodeid.replace("\\", "") for item in session.items])


for arguments in json.load(sys.stdin):
    with contextlib.redirect_stdout(sys.stderr):
        status = pytest.main([*arguments, "--collect-only", "-qq", "-p", "no:cacheprovider"], [Recorder()])
    if status != pytest.ExitCode.OK:
        sys.exit(f"pytest cannot collect {arguments}")
json.dump(selections, sys.stdout)
